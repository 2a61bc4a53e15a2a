package sys

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// ForwardedSignals are the signals that Run forwards to the command. SIGCONT belongs to job
// control (see runClient.resume). The missing signals report faults or children, or are
// used by the Go runtime.
var ForwardedSignals = []os.Signal{
	unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGALRM, unix.SIGWINCH, unix.SIGPWR, unix.SIGTSTP,
}

// NotifyUnlessIgnored does not handle signals that were ignored when this process
// started. nohup, and "&" in a script, ignore them on purpose, and the command inherits
// that.
func NotifyUnlessIgnored(c chan<- os.Signal, signals []os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			signal.Notify(c, s)
		}
	}
}

// IsFatal reports whether a forwarded signal ends a process that does not handle it.
func IsFatal(s syscall.Signal) bool {
	return s != unix.SIGWINCH && s != unix.SIGTSTP && s != unix.SIGCONT
}
