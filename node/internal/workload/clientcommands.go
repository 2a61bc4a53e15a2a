package workload

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// connectTimeout is how long the init of `ovnd run` may take to connect.
const connectTimeout = 30 * time.Second

// PrepareCommand allocates addresses for a sandbox whose init the client starts: `ovnd run`,
// or the attachment of another engine's container.
func (r *Runner) PrepareCommand(ctx context.Context, req types.AttachRequest) (sandbox.Spec, error) {
	if err := r.checkRoom(); err != nil {
		return sandbox.Spec{}, err
	}
	egress, err := egressOfCommand(&req)
	if err != nil {
		return sandbox.Spec{}, err
	}
	id := cmp.Or(req.ID, model.NewID())
	if req.Name == "" {
		req.Name = id[:12]
	}
	isTest := r.localhost != nil && req.Name == model.TestCommand
	box := sandbox.Spec{Name: req.Name, Hostname: req.Hostname, Test: isTest}
	if egress.Limited {
		box.Private = r.cfg.Folders.Private()
	}
	t, err := r.reserve(id, box, ownerCommand, nil)
	if err != nil {
		return sandbox.Spec{}, err
	}
	t.ns.setEgress(egress)
	t.mu.Lock()
	t.net.foreign, t.net.defaultNetworks = req.Elsewhere, req.DefaultNetworks
	t.net.directRoute = !req.Elsewhere && !isTest // the test's command joins and leaves networks all the time
	t.mu.Unlock()
	networks := make([]Network, len(req.Networks))
	for i, nw := range req.Networks {
		networks[i] = Network{Target: nw.Target, IP: nw.IP, Aliases: nw.Aliases, replace: req.Replace}
	}
	timeout := connectTimeout
	if isTest {
		timeout = math.MaxInt64 // it waits for the services, and the node ends with it
	}
	if err = t.attachAll(ctx, networks); err == nil {
		_, box, err = t.beginLaunch(timeout)
	}
	if err == nil && isTest {
		t.mu.Lock()
		err = t.net.announceEarly()
		t.mu.Unlock()
	}
	if err == nil && t.hasEnded() {
		err = overlay.ErrLeftSwarm
	}
	if err = cmp.Or(err, ctx.Err()); err != nil { // the client may have gone
		t.end()
		return sandbox.Spec{}, err
	}
	return box, nil
}

// ReleaseCommand removes a sandbox of PrepareCommand whose init has not connected.
func (r *Runner) ReleaseCommand(id, token string) error {
	t := r.Task(id)
	if t == nil || !t.endIf(func() bool { return t.expectsInitLocked() && t.net.hasToken(token) }) {
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("sandbox %s does not exist, or is not waiting for its process", id))
	}
	return nil
}
