package workload

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// This file makes host-gateway and the network "host" lead to the command of `ovnd test`. For the tests that is the
// machine, because the servers that they run listen in its namespace.

// commandPatience is how long a task waits for the address of the command, which attaches while services start.
const commandPatience = 10 * time.Second

var errNoTestCommand = errors.New("the test's command is on none of its networks")

// testHostOf returns the test's command if a task asks for the network "host" under `ovnd test`, and otherwise nil.
func (r *Runner) testHostOf(req *Request) (*Task, error) {
	if !req.Spec.HostNetwork || r.localhost == nil {
		return nil, nil
	}
	if c, runsHere := r.localhost.Namespace().(*testCommand); runsHere && req.Container != nil && c.InitPID() != 0 {
		return c.Task, nil
	}
	return nil, cerrdefs.ErrInvalidArgument.WithMessage(
		`under "ovnd test" the network "host" is the test command's network, and only containers that the command starts can use it: publish the ports instead, or run "ovnd test -- ovnd compose up"`)
}

// announceEarly publishes the addresses of the test's command, which starts only after the services.
func (n *taskNetwork) announceEarly() error {
	errs := make([]error, 0, len(n.interfaces))
	for _, in := range n.interfaces.attached() {
		errs = append(errs, n.membership.AddEndpoint(in.NetworkID, n.endpoint(in)))
	}
	return errors.Join(errs...)
}

// leadHostGatewayToTest gives the names for host-gateway the address of the test's command. Call it when a new
// task has its interfaces. With the option host-loopback the names keep leading to the machine.
func (t *Task) leadHostGatewayToTest(ctx context.Context) {
	if t.runner.localhost == nil || t.runner.cfg.Node.HostLoopback {
		return
	}
	gateway := t.currentMembership().HostAddr()
	t.mu.Lock()
	hosts := slices.Clone(t.net.box.Hosts)
	t.mu.Unlock()
	if !slices.ContainsFunc(hosts, func(h sandbox.HostEntry) bool { return h.Addr == gateway }) {
		return
	}
	command, err := t.awaitTestCommand(ctx)
	if err != nil {
		t.warn("lead host-gateway to the tests", err)
		return
	}
	for i := range hosts {
		if hosts[i].Addr == gateway {
			hosts[i].Addr = command
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.net.box.Hosts = hosts
}

// awaitTestCommand returns the command's address on one of the task's networks.
func (t *Task) awaitTestCommand(ctx context.Context) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, commandPatience)
	defer cancel()
	if c, runsHere := t.runner.localhost.Namespace().(*testCommand); runsHere {
		c.accompany(t)
	}
	for {
		if addr, ok := t.findTestCommand(); ok {
			return addr, nil
		}
		if !backoff.Sleep(ctx, announceInterval) {
			return netip.Addr{}, errNoTestCommand
		}
	}
}

func (t *Task) findTestCommand() (addr netip.Addr, ok bool) {
	for _, own := range t.networkAddrs() {
		snap := t.runner.cfg.Overlay.Store.Load(own.NetworkID)
		if snap == nil {
			continue
		}
		for _, ep := range snap.Endpoints.All() {
			if ep.IsTestCommand() {
				return ep.Addr, true
			}
		}
	}
	return netip.Addr{}, false
}

// accompany keeps the command on one of a task's networks until the task ends.
func (c *testCommand) accompany(t *Task) {
	life, end := context.WithCancel(context.Background())
	go func() {
		<-t.ended
		end()
		c.Closed()
	}()
	c.reach(life, t.networkAddrs()) // the caller notices a failure
}
