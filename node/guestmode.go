package node

import (
	"context"
	"errors"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// A guestNode is a node that uses networks by an invitation. It has no control plane and no gossip,
// and runs only its user's sandboxes and containers. Its methods replace those of Node that need a
// swarm.
type guestNode struct {
	*Node
	client   *guest.Client   // the first one; programs has the current one
	networks *overlay.Guest  // of sandboxes and containers
	programs *daemon.Backend // proxies, forwards and names for the machine's own programs
}

// guestDir keeps a guest's identity.
func (n *Node) guestDir() string { return statedir.Guest.In(n.dirs.RunDir) }

// isGuest reports whether the node has an invitation, or has joined by one.
func (n *Node) isGuest() bool {
	return guest.IsToken(n.cfg.JoinToken) || guest.HasState(n.guestDir())
}

// run is [Node.Run] for a guest. See [daemon.Backend.Follow] for the end of its access.
func (g *guestNode) run(ctx context.Context, ready func()) error {
	switch {
	case statedir.HasSwarmState(g.dirs.ClusterDir()):
		return errors.New(`this node is a member of a swarm and cannot be a guest too: leave with "ovnd swarm leave", or give the guest its own --state-dir`)
	case g.cfg.JoinToken != "" && !guest.IsToken(g.cfg.JoinToken):
		return errors.New(`this node is a guest and cannot be a member of a swarm too: leave with "ovnd swarm leave", or give the member its own --state-dir`)
	}
	if err := g.joinAndBuild(ctx); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	err := g.startAndServe(ctx, ready)
	if g.programs != nil {
		g.client = g.programs.Client()
	}
	if closeErr := g.client.Close(); closeErr != nil {
		g.log.Info("cannot release this guest's addresses now: the manager will release them later", "error", closeErr)
	}
	return err
}

// joinAndBuild connects to a manager, and meanwhile creates the node's parts. After a success the
// caller must close the client.
func (g *guestNode) joinAndBuild(ctx context.Context) error {
	version, _, _ := buildinfo.Read()
	cfg := guest.Config{Token: g.cfg.JoinToken, Hostname: g.cfg.Hostname, Version: version, Log: g.log}
	cfg.Moves = g.cfg.Sidecar.IsSidecar || len(g.cfg.Services) > 0
	if !g.cfg.Ephemeral {
		cfg.Dir = g.guestDir()
	}
	if g.cfg.JoinAddr != "" {
		cfg.Managers = []string{g.cfg.JoinAddr}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	built := make(chan error, 1)
	go func() {
		err := g.buildLocal()
		if err != nil {
			cancel()
		}
		built <- err
	}()
	client, err := guest.Join(ctx, cfg)
	if buildErr := <-built; buildErr != nil {
		if err == nil {
			_ = client.Close() // the other error matters
		}
		return buildErr
	}
	g.client = client
	return err
}

// startAndServe starts the guest's subsystems, waits, and stops them in the reverse order.
func (g *guestNode) startAndServe(ctx context.Context, ready func()) (err error) {
	if g.programs, err = daemon.NewBackend(g.client, g.dirs.RunDir, g.cfg.Sidecar, g.log); err != nil {
		return err
	}
	defer g.programs.Close()
	if err := g.programs.StartSidecars(ctx, g.cfg.Services); err != nil {
		return err
	}
	if g.sandboxd, err = g.tasks.Listen(); err != nil {
		return err
	}
	if g.networks, err = g.overlay.StartGuest(ctx, g.client, g.tasks.Expel); err != nil {
		return err
	}
	g.programs.SetSandboxes(guestSandboxes{g})
	m := g.networks.Membership()
	g.tasks.Join(m, g.containers.Adopt)
	if err := g.tasks.ForgetSwarm(); err != nil { // addresses end with the process that has leased them
		g.log.Warn("cannot remove the sandboxes of the last run", "error", err)
	}
	g.setMembership(m)
	s := &subsystems{sandboxes: subsystem.Start(ctx, "sandboxes", g.sandboxd.Run)}
	if err = g.openSockets(ctx, s); err == nil {
		err = g.serve(ctx, s, ready)
	}
	g.log.Info("guest is stopping")
	g.programs.Drain() // first: the last requests may need the proxy
	stopping, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	g.containers.StopAll(stopping)
	err = errors.Join(err, g.closeSockets(s))
	g.tasks.Leave()
	return errors.Join(err, g.networks.Stop())
}

// openSockets opens the sockets for clients.
func (g *guestNode) openSockets(ctx context.Context, s *subsystems) (err error) {
	if g.cfg.DNSAddr.IsValid() {
		serve, _, err := g.programs.OpenDNS(g.cfg.DNSAddr)
		if err != nil {
			return err
		}
		s.names = subsystem.Start(ctx, "names", serve)
	}
	s.api, err = g.openAPI(ctx)
	return err
}

// serve calls ready, and returns when the guest is told to stop, or a subsystem or its access ends.
func (g *guestNode) serve(ctx context.Context, s *subsystems, ready func()) error {
	ready()
	g.log.Info("guest is ready", "guest", g.client.Status().ID, "after", time.Since(g.started).Round(time.Millisecond), "api", g.paths.APISocket)
	go g.containers.Resume(ctx)
	network := subsystem.Start(ctx, "network monitor", g.watchNetwork)
	defer network.Stop(apiTimeout) //nolint:errcheck // it returns none
	access := subsystem.Start(ctx, "access", func(ctx context.Context) error {
		// The user's own containers do not end with the invitation.
		return g.programs.Follow(ctx, func() bool { return g.cfg.Ephemeral && g.tasks.Running() == 0 })
	})
	select {
	case <-ctx.Done():
	case <-g.stopping:
	case <-access.Done():
	case <-subsystem.AnyEnded(s.running()...):
	case <-g.networks.Membership().Ended():
	}
	return access.Stop(apiTimeout)
}

// watchNetwork makes the client check its connection after each change of the machine's network.
func (g *guestNode) watchNetwork(ctx context.Context) error {
	if err := netmon.Watch(ctx, netmon.Now(), func() { g.programs.Client().NetworkChanged() }); err != nil {
		g.log.Warn("cannot watch this machine's network: the node will notice changes late", "error", err)
	}
	return nil
}

// guestSandboxes implements [daemon.Sandboxes].
type guestSandboxes struct{ *guestNode }

func (s guestSandboxes) Release(former, current *guest.Client) bool {
	return s.networks.ChangeClient(former, current)
}
