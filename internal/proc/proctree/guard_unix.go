//go:build unix

package proctree

import (
	"fmt"
	"io"
	"os/exec"
	"syscall"
)

// A Guard is a helper process that cleans up if this process is killed. The helper reads its standard input, which
// ends with this process. PR_SET_PDEATHSIG would reach only direct children, and only on Linux.
type Guard struct {
	Input io.WriteCloser // the helper's standard input
	Cmd   *exec.Cmd
}

// StartGuard starts the program at path as a guard. args[0] is its name. If env is nil, it inherits the environment.
func StartGuard(path string, args, env []string) (g *Guard, err error) {
	g = &Guard{Cmd: &exec.Cmd{Path: path, Args: args, Env: env, Dir: "/"}}
	g.Cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // so that signals for the shell's job do not reach it
	if g.Input, err = g.Cmd.StdinPipe(); err == nil {
		err = g.Cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", args[0], err)
	}
	return g, nil
}

// Dismiss ends the guard before it cleans up.
func (g *Guard) Dismiss() {
	_ = g.Cmd.Process.Kill()
	_ = g.Cmd.Wait() // it reports the kill
}
