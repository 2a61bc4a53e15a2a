package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
)

// waitDelay is the time that a command gets to end after SIGTERM, and that the demo gets to read
// the output of a command that has ended. A busy machine can need seconds for that.
const waitDelay = 10 * time.Second

// A machine is one node with an address of its own, or a guest, which needs none.
type machine struct {
	*localswarm.Node
	self string
	tun  string // of `up`; empty: its default
}

// newMachine returns a machine that does not run yet. Its processes use no proxy.
func (w *walk) newMachine(name string, addr netip.Addr) *machine {
	m := &machine{Node: w.swarm.Node(name, netip.AddrPortFrom(addr, 0)), self: w.cfg.Self, tun: w.cfg.TUN}
	m.Env = slices.DeleteFunc(m.Env, func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return strings.HasSuffix(strings.ToUpper(name), "_PROXY")
	})
	return m
}

// up starts the node with `ovnd up` and args, and returns when it is ready. With a token it joins a swarm.
func (m *machine) up(ctx context.Context, token string, args ...string) error {
	if m.tun != "" {
		args = append([]string{"--tun", m.tun}, args...)
	}
	return m.Start(ctx, token, args...)
}

// ovnd runs a command against the node and returns its standard output. An error has the
// text of standard error.
func (m *machine) ovnd(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, m.self, args...)
	cmd.Env = m.Env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C comes by ctx
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = waitDelay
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
