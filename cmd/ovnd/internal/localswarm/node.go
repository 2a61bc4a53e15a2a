//go:build linux

package localswarm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// lastLines is the number of lines of a node's log in an error.
const lastLines = 3

// A Node is a node or guest of a [Swarm].
type Node struct {
	Name              string
	Addr              netip.AddrPort // advertised; zero for a guest, and port 0 is the default
	StateDir, LogFile string
	// Env is the environment of its process and of commands for it.
	Env []string

	self    string
	process *os.Process
	ended   chan struct{} // closed when process has ended
}

// Node returns a node that does not run yet.
func (s *Swarm) Node(name string, addr netip.AddrPort) *Node {
	n := &Node{Name: name, Addr: addr, StateDir: filepath.Join(s.Dir, name), LogFile: filepath.Join(s.Dir, name+".log"), self: s.self}
	n.Env = WithoutVariables(os.Environ(), slices.Concat([]string{"OVND_HOST", "OVND_STATE_DIR", "NOTIFY_SOCKET", background.ReadyEnv, markEnv}, tokenarg.JoinEnvs)...)
	n.Env = append(n.Env, "OVND_STATE_DIR="+n.StateDir, s.Mark())
	return n
}

// WithoutVariables removes some variables from env, in place.
func WithoutVariables(env []string, names ...string) []string {
	return slices.DeleteFunc(env, func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(names, name)
	})
}

// Start runs `ovnd up` with args, and returns when the node is ready. With a token it joins a swarm.
func (n *Node) Start(ctx context.Context, token string, args ...string) error {
	log, err := os.Create(n.LogFile)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(n.self, "up", "--foreground", "--hostname", n.Name)
	if n.Addr.IsValid() {
		cmd.Args = append(cmd.Args, "--advertise-addr", strings.TrimSuffix(n.Addr.String(), ":0"))
	}
	cmd.Args, cmd.Env = append(cmd.Args, args...), slices.Clone(n.Env)
	if token != "" {
		cmd.Env = append(cmd.Env, tokenarg.Env+"="+token)
	}
	pipe, err := background.Spawn(cmd, log) // in a session of its own, which gets no Ctrl-C
	if err != nil {
		return err
	}
	defer pipe.Close()
	n.process, n.ended = cmd.Process, make(chan struct{})
	go func() {
		_ = cmd.Wait() // the log has the reason
		close(n.ended)
	}()
	defer context.AfterFunc(ctx, func() { _ = pipe.SetReadDeadline(time.Now()) })()
	var report background.Report
	err = json.NewDecoder(pipe).Decode(&report)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("%s ended before it was ready: %s", n.Name, n.lastWords())
	case !report.Ready:
		return errors.New(n.Name + ": " + report.Error)
	}
	return nil
}

// lastWords returns the last lines of the node's log.
func (n *Node) lastWords() string {
	log, err := os.ReadFile(n.LogFile)
	if err != nil {
		return err.Error()
	}
	lines := bytes.Split(bytes.TrimSpace(log), []byte("\n"))
	return string(bytes.Join(lines[max(len(lines)-lastLines, 0):], []byte("\n")))
}

// Started reports whether Start has started a process.
func (n *Node) Started() bool { return n.process != nil }

// Stop stops the node gracefully, and returns when it has ended. It kills the node after the timeout.
func (n *Node) Stop(timeout time.Duration) error {
	if !n.Started() {
		return nil
	}
	_ = n.process.Signal(syscall.SIGTERM) // it may be gone
	select {
	case <-n.ended:
		return nil
	case <-time.After(timeout):
	}
	_ = n.process.Kill()
	<-n.ended
	return fmt.Errorf("%s did not stop within %v", n.Name, timeout)
}
