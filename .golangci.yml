# Configuration for golangci-lint v2. `make lint` runs it only if it is installed; go vet and staticcheck
# always run.
version: "2"
run:
  timeout: 10m
linters:
  default: none
  enable:
    - asciicheck
    - bodyclose
    - copyloopvar
    - durationcheck
    - errcheck
    - errorlint
    - govet
    - ineffassign
    - intrange
    - makezero
    - nolintlint
    - staticcheck
    - unconvert
    - unused
    - wastedassign
  settings:
    errcheck:
      exclude-functions:
        - (io.Closer).Close
        - (net.Conn).Close
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
        - (net.Listener).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        # bufio.Writer stores the first write error and returns it from Flush.
        - (*bufio.Writer).Write
        - (*bufio.Writer).WriteByte
        - (*bufio.Writer).WriteString
        # The caller cannot act on an error from closing a socket that it no longer uses.
        - golang.org/x/sys/unix.Close
        - (*os.File).SetReadDeadline
        - syscall.RawSyscall
        # Write errors are caught earlier, by Sync or Flush.
        - (*os.File).Close
    errorlint:
      # Errors returned directly by a system call or a reader are never wrapped, so hot paths compare them
      # with ==.
      comparison: false
      asserts: false
      errorf: true
    staticcheck:
      checks: [all, -QF*, -ST*]
    govet:
      enable:
        - nilness
        - unusedwrite
    nolintlint:
      require-explanation: true
      require-specific: true
  exclusions:
    rules:
      - path: (_test\.go|^test/)
        linters: [errcheck, bodyclose]
formatters:
  enable: [gofmt]
