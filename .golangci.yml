# golangci-lint 2.16, run by `make lint`. Few linters, each for a reason; what
# they cannot say is in policy_test.go and layers_test.go.
version: "2"

linters:
  default: none
  enable:
    - durationcheck  # time.Second * time.Second
    - errcheck       # an ignored error is written down as `_ =`
    - errorlint      # errors are wrapped, so compare with Is and As
    - govet          # what the compiler's authors know
    - ineffassign    # a value nobody reads is a mistake or noise
    - makezero       # append to a slice that has its length already
    - nilerr         # returning nil after an error
    - revive         # exported names have a comment
    - sloglint       # one style of log calls, and no global logger
    - staticcheck    # mistakes and simplifications
    - unconvert      # conversions that change nothing
    - unused         # dead code
  settings:
    errcheck:
      check-blank: false       # `_ =` is the way to say "on purpose"
      exclude-functions:
        - fmt.Fprint           # to the user's terminal: when it is gone, so is who would read the error
        - fmt.Fprintf
        - fmt.Fprintln
        - (*text/tabwriter.Writer).Flush
    govet:
      enable:
        - nilness
        - unusedwrite
    revive:
      rules:
        - name: exported
          arguments: [disableStutteringCheck]
        - name: context-as-argument
        - name: error-return
        - name: unexported-return
    sloglint:
      attr-only: false
      no-mixed-args: true
      no-global: all           # a *slog.Logger is passed in
      static-msg: true
      key-naming-case: snake
    staticcheck:
      # Package docs: policy_test.go. Error texts may end in a hint. S1005 rejects the `_ = <-c` that errcheck wants.
      checks: [all, -ST1000, -ST1005, -QF1010, -S1005]
  exclusions:
    generated: strict
    presets:
      - std-error-handling   # Close of what was only read
    rules:
      - path: _test\.go
        linters: [errcheck, errorlint]   # a test says itself what it compares
      - path: internal/sys/
        linters: [revive]
        text: unexported-return

formatters:
  enable: [gofmt]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
