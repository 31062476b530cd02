# SPDX-License-Identifier: Apache-2.0
# Enabled by list, alphabetical; each linter has its reason.
version: "2"

run:
  timeout: 60m # CI lints at the lowest priority, beside the process tests
  tests: true
  allow-parallel-runners: true # release parts that lint can run at once

linters:
  default: none
  enable:
    - copyloopvar # a copied loop variable is dead weight since Go 1.22
    - depguard # the import laws of ARCHITECTURE.md
    - durationcheck # time.Second * time.Second
    - errcheck # no error is dropped by accident
    - errorlint # errors.Is and As, never == or a type switch
    - forbidigo # clocks in the state machine, sleeps in tests, exits in libraries
    - gocognit # a function with too many nested branches needs named steps
    - gocritic # an if only tests
    - govet # copylocks above all: a mutex by value guards nothing
    - ineffassign
    - misspell # no locale: new text is American English, older text British
    - modernize # the standard library and the language of today
    - nolintlint # an exception says which linter and why
    - revive # exported things are documented
    - staticcheck
    - thelper # test helpers are marked
    - unconvert
    - unparam
    - unused
    - usetesting # t.TempDir, t.Context
    - wastedassign
  settings:
    depguard:
      rules:
        election:
          files: ["**/election/*.go", "**/internal/primary/rollout/*.go", "!$test"]
          deny:
            - pkg: math/rand
              desc: decisions are pure
            - pkg: os
              desc: decisions are pure
            - pkg: net
              desc: decisions are pure
            - pkg: sync
              desc: decisions are pure
            - pkg: context
              desc: decisions are pure
            - pkg: github.com/hashicorp
              desc: decisions know no raft
            - pkg: go.etcd.io
              desc: decisions know no store
        health:
          files: ["**/internal/engine/tracker/**", "**/internal/engine/evidence/**", "**/internal/status/condition/**", "**/internal/status/problem/**", "!$test"]
          deny:
            - pkg: math/rand
              desc: decisions are pure
            - pkg: os
              desc: decisions are pure
            - pkg: net
              desc: decisions are pure
            - pkg: sync
              desc: decisions are pure
        gate-parts:
          files: ["**/internal/gate/**", "!**/internal/gate/proxy/**", "!$test"]
          deny:
            - {pkg: github.com/hastate/hastate/internal/gate/proxy, desc: package proxy assembles the gate's parts}
        gate-halves:
          files: ["**/internal/gate/**", "!**/internal/gate/proxy/**", "!**/internal/gate/clientside/**"]
          deny:
            - {pkg: github.com/hastate/hastate/internal/gate/clientside, desc: only package proxy uses the client's side}
        gate-shared:
          files: ["**/internal/gate/**", "!**/internal/gate/proxy/**", "!**/internal/gate/clientside/**", "!**/internal/gate/serverside/**"]
          deny:
            - {pkg: github.com/hastate/hastate/internal/gate/serverside, desc: what both halves use knows neither}
        gate-protocol:
          files: ["**/internal/gate/protocol/**", "**/internal/gate/routing/**", "**/internal/gate/downstream/**"]
          list-mode: lax
          allow: [github.com/hastate/hastate/internal/gate/vip]
          deny:
            - {pkg: github.com/hastate/hastate/internal/gate/, desc: these are the gate's lowest layer}
        transport:
          files: ["**/transport/*.go"]
          deny:
            - {pkg: github.com/hastate/hastate/fsm, desc: "transport carries raft, not our state"}
        client:
          files: ["**/client/*.go", "**/server/*.go", "!$test"]
          deny:
            - {pkg: github.com/hashicorp, desc: what an AI process imports stays light}
            - {pkg: go.etcd.io, desc: what an AI process imports stays light}
        storage:
          files: ["**/fsm/*.go", "**/snapshot/*.go", "**/internal/storage/**", "**/internal/engine/**", "!$test"]
          deny:
            - {pkg: github.com/hastate/hastate/client, desc: these make no calls to the cluster}
        state:
          files: ["**/internal/state/**", "!$test"]
          list-mode: strict # the state machine reads no clock or randomness and does no I/O
          allow:
            - bytes$
            - encoding/binary$
            - errors$
            - fmt$
            - math$
            - slices$
            - strings$
            - unicode
            - github.com/hastate/hastate$
            - github.com/hastate/hastate/internal/state/cause$
            - github.com/hastate/hastate/internal/state/feature$
            - github.com/hastate/hastate/proto/
            - google.golang.org/protobuf/
        failover:
          files: ["**/internal/cluster/**", "**/internal/primary/**", "!$test"]
          deny:
            - {pkg: github.com/hastate/hastate/internal/backup, desc: the failover path depends on nothing optional}
        testutil:
          files: ["!$test", "!**/testcluster/**", "!**/internal/testutil/**", "!**/bench/**", "!**/cmd/hanode/chaos.go"]
          list-mode: lax
          deny:
            - {pkg: github.com/hastate/hastate/internal/testutil, desc: tests only}
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait on a condition or a timer with a context
        - pattern: ^log\.(Fatal|Panic|Print).*
          msg: slog, and errors to the caller
        - pattern: ^os\.Exit$
          msg: only main exits
        - pattern: ^gjson\.Valid(Bytes)?$
          msg: it recurses without a limit, use jsonscan.Valid
        - pattern: ^context\.TODO$
          msg: every call has its context
    gocognit:
      min-complexity: 30
    gocritic:
      disable-all: true
      enabled-checks: [initClause, elseif, dupBranchBody, dupCase, dupSubExpr, deprecatedComment]
    govet:
      enable: [copylocks, lostcancel, nilness, unusedwrite]
    thelper:
      tb:
        name: false # t is short and clear
    modernize:
      disable: [stringsbuilder] # += reads better for a message of a few parts
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
          # constants and errors say what they mean after a colon
          arguments: [disableStutteringCheck, disableChecksOnConstants, disableChecksOnVariables]
        - name: package-comments
        - name: context-as-argument
        - name: error-naming
        - name: error-return
        - name: receiver-naming
        - name: increment-decrement
        - name: unexported-return
        - name: indent-error-flow
          arguments: [preserveScope]
        - name: superfluous-else
          arguments: [preserveScope]
  exclusions:
    generated: strict
    rules:
      - path: _test\.go
        linters: [gocognit, unparam, revive]
      - path: ^bench/
        linters: [gocognit, gocritic, modernize] # it is older than these checks
      - path: ^bench/
        linters: [revive]
        text: indent-error-flow|superfluous-else
      - path: _test\.go
        linters: [forbidigo]
        text: gjson.Valid
      - path: internal/testutil/statetest/
        linters: [revive] # test helpers
      - linters: [staticcheck] # fleets have X25519 keys for their backups, and every version of age reads those
        text: "SA1019: filippo.io/age.*X25519"
      - path: main\.go
        linters: [forbidigo]
        text: os.Exit
      - path: _test\.go
        linters: [errcheck]
        text: "Close|Error return value is not checked" # the latter: an error received from a channel
      - path: testcluster/process/
        linters: [thelper] # scenes of one test, not helpers
      - path: transport/
        linters: [staticcheck]
        text: "SA1019.*(Leader|Candidate) is deprecated" # hashicorp/raft still sets and reads them

formatters:
  enable: [gci, gofumpt, golines]
  settings:
    golines:
      max-len: 120
      reformat-tags: false
    gci:
      sections: [standard, default, "prefix(github.com/hastate/hastate)"]
  exclusions:
    paths: [^bench/] # it is older than the line wrapper
