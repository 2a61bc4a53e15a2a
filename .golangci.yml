version: "2"
linters:
  default: none
  enable: [asciicheck, bidichk, copyloopvar, depguard, errcheck, errorlint, forbidigo, govet, ineffassign, misspell, modernize, nolintlint, prealloc, revive, sloglint, staticcheck, unconvert, unparam, unused, usestdlibvars, usetesting]
  settings:
    depguard:
      rules:
        unsafe:
          list-mode: lax
          files: ["!**/*_unsafe.go", "!**/*_linux.go", "!$test"]
          deny: [{pkg: "unsafe$", desc: keep unsafe in files that say so}]
    # cmd/ovnd prints through a writer that keeps its first error and reports it
    # at the end.
    # Closing what was only read, or a socket, has no error that anybody could act
    # on; files that are written go through a rename and are checked there.
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - os.Remove
        - (*os.File).Close
        - (net.Conn).Close
        - (net.Listener).Close
        - (*net.conn).Close
        - (*net.IPConn).Close
        - (*net.TCPConn).Close
        - (*net.TCPListener).Close
        - (*net.UDPConn).Close
        - (*net.UnixConn).Close
        - (*net.UnixListener).Close
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^(os\.(Root\.)?(WriteFile|Create|CreateTemp|O_CREATE|Rename)|os\.File\.Sync|(unix|syscall)\.(O_CREAT|Rename(at2?)?|Fsync|Fdatasync|Syncfs))$
          msg: write with internal/disk/atomicfile, or say why a power cut may damage this file
    misspell: {ignore-rules: [ect]} # ECN-capable transport, RFC 3168
    govet: {enable: [nilness, unusedwrite]}
    nolintlint: {require-explanation: true, require-specific: true}
    sloglint: {kv-only: true, static-msg: true}
  exclusions:
    generated: strict
    rules:
      # A test fails by what it checks; how its helpers clean up is no result.
      - {path: _test\.go, linters: [errcheck, errorlint, forbidigo, prealloc, unparam]}
      # The one way to write files, and the locks and reserves, whose content does not count.
      - {path: ^internal/disk/, linters: [forbidigo]}
      # These write to /proc, to memory, to temporary directories, or the output of a command.
      - path: ^(bench|packaging|dataplane|internal/(lab|diagnose/doctor|sandbox/(cgroup|internal|sockets))|cmd/ovnd/internal/(benchmark|builds|localswarm|observe|test))/
        linters: [forbidigo]
      - {path: ^ovnet/examples/, linters: [errcheck], text: Close}
      - {path: _test\.go, linters: [revive], text: unused-parameter}
formatters: {enable: [gofumpt, goimports]}
issues: {uniq-by-line: false, max-issues-per-linter: 0, max-same-issues: 0}
