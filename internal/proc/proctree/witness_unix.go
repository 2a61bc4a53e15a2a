//go:build unix

package proctree

import (
	"io"
	"os/exec"
	"syscall"
)

// A Witness finds out whether a signal went to this process alone or to its whole process group. The kernel does not say.
// The witness is an idle shell in the same group, which only a signal for the group kills. Without /bin/sh no signal counts as the group's.
type Witness struct {
	shell   *exec.Cmd // nil if it has not started
	ask     io.Writer
	answers io.Reader
}

// Start starts the witness. It ends with Stop, or with this process.
func (w *Witness) Start() {
	shell := exec.Command("/bin/sh", "-c", `trap "" QUIT TSTP TTIN TTOU; while read -r line; do echo; done`) // SIGQUIT would dump core
	shell.Dir = "/"
	ask, askErr := shell.StdinPipe()
	answers, err := shell.StdoutPipe()
	if askErr == nil && err == nil && shell.Start() == nil {
		*w = Witness{shell, ask, answers}
	}
}

// Saw reports whether the process group has got the fatal signal that this process has just received. One system call
// signals all members, the youngest first, so the shell cannot answer after such a signal.
func (w *Witness) Saw(s syscall.Signal) bool {
	if w.shell == nil {
		return false
	}
	line := []byte{'\n'}
	_ = w.shell.Process.Signal(syscall.SIGCONT) // a stopped shell would never answer
	_, _ = w.ask.Write(line)                    // the answer decides
	if n, _ := w.answers.Read(line); n > 0 {
		return false
	}
	dead := w.shell
	w.Stop()
	w.Start()
	return dead.ProcessState != nil && dead.ProcessState.Sys().(syscall.WaitStatus).Signal() == s
}

// Forget makes the witness forget the signals that it has got so far.
func (w *Witness) Forget() { w.Saw(0) }

// Stop ends the witness.
func (w *Witness) Stop() {
	if w.shell != nil {
		_ = w.shell.Process.Kill() // it may be dead
		_ = w.shell.Wait()         // it reports the signal
		w.shell = nil
	}
}
