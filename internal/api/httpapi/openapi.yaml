# SPDX-License-Identifier: Apache-2.0
# The parts of the OpenAPI document that the protos do not give.
openapiOptions:
  file:
    - file: hastate/oip/v1/oip.proto # the merged document takes these from its first file
      option:
        info:
          title: hastate
          version: v1
          description: >-
            The HTTP/JSON API of a hastate node. With TLS, the client certificate gives the caller's role.
            Streams are JSON lines. An error has the fields of rpcStatus and a string "reason", such as FENCED.
