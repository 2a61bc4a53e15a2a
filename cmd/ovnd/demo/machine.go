package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// demoEnv is set to the demo's directory in every process of a demo.
const demoEnv = "OVND_DEMO"

// A machine is one node with an address of its own, or a guest, which needs none.
type machine struct {
	name, self        string
	addr              netip.Addr
	demoDir           string
	tun               string // of `up`; empty: its default
	stateDir, logFile string

	process *os.Process
	ended   chan struct{} // closed when the node's process has
}

// environment returns the environment for the nodes: that of this process, without
// variables that select another node or a proxy.
func (m *machine) environment() []string {
	env := slices.DeleteFunc(os.Environ(), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return strings.HasSuffix(strings.ToUpper(name), "_PROXY") ||
			slices.Contains([]string{"OVND_HOST", "OVND_STATE_DIR", tokenarg.Env, background.ReadyEnv, demoEnv}, name)
	})
	return append(env, "OVND_STATE_DIR="+m.stateDir, demoEnv+"="+m.demoDir)
}

// up starts the node with `ovnd up` and args, and returns when it is ready.
func (m *machine) up(ctx context.Context, args ...string) error {
	return m.upWithToken(ctx, "", args...)
}

// upWithToken is like up, for a node that joins a swarm with token.
func (m *machine) upWithToken(ctx context.Context, token string, args ...string) error {
	log, err := os.Create(m.logFile)
	if err != nil {
		return err
	}
	defer log.Close()
	up := []string{"up", "--foreground", "--hostname", m.name}
	if m.addr.IsValid() {
		up = append(up, "--advertise-addr", m.addr.String())
	}
	if m.tun != "" {
		up = append(up, "--tun", m.tun)
	}
	cmd := exec.Command(m.self, append(up, args...)...)
	cmd.Env = m.environment()
	if token != "" {
		cmd.Env = append(cmd.Env, tokenarg.Env+"="+token)
	}
	// In a session of its own the node gets no Ctrl-C: the demo stops its nodes in
	// order.
	pipe, err := background.Spawn(cmd, log)
	if err != nil {
		return err
	}
	defer pipe.Close()
	m.process, m.ended = cmd.Process, make(chan struct{})
	go func() {
		_ = cmd.Wait() // the log has the reason
		close(m.ended)
	}()
	stop := context.AfterFunc(ctx, func() { _ = pipe.SetReadDeadline(time.Now()) })
	defer stop()
	var report background.Report
	if err := json.NewDecoder(pipe).Decode(&report); err != nil {
		return errors.Join(ctx.Err(), fmt.Errorf("%s ended before it was ready: %s", m.name, m.lastWords()))
	}
	if !report.Ready {
		return fmt.Errorf("%s: %s", m.name, report.Error)
	}
	return nil
}

// lastWords returns the last lines of the node's log.
func (m *machine) lastWords() string {
	log, err := os.ReadFile(m.logFile)
	if err != nil {
		return err.Error()
	}
	lines := bytes.Split(bytes.TrimSpace(log), []byte("\n"))
	return string(bytes.Join(lines[max(len(lines)-3, 0):], []byte("\n")))
}

// down stops the node and returns when it has ended. It kills the node after the
// timeout.
func (m *machine) down(timeout time.Duration) error {
	if m.process == nil {
		return nil
	}
	_ = m.process.Signal(syscall.SIGTERM) // it may be gone
	select {
	case <-m.ended:
		return nil
	case <-time.After(timeout):
	}
	_ = m.process.Kill()
	<-m.ended
	return fmt.Errorf("%s did not stop within %v", m.name, timeout)
}

// ovnd runs a command against the node and returns its standard output. An error has the
// text of standard error.
func (m *machine) ovnd(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, m.self, args...)
	cmd.Env = m.environment()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C comes by ctx
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Second
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if err == nil {
		return out.String(), nil
	}
	if text := strings.TrimSpace(errs.String()); text != "" {
		err = errors.New(text)
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("took too long: %w", err)
	}
	return out.String(), err
}
