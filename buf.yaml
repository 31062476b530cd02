version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
    - COMMENT_SERVICE
    - COMMENT_ENUM
breaking:
  use:
    - FILE
  ignore_only:
    FILE_SAME_GO_PACKAGE:
      - proto/hastate/oip/v1/oip.proto # its Go package is internal
