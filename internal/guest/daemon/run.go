package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/proc/limits"
	"github.com/ovnd/ovnd/netstack/gvisorhooks/stacklog"
)

// Config configures [Run].
type Config struct {
	StateDir string // empty: statedir.Default
	// Token is an invitation; empty: the guest of the last run.
	Token string
	// Managers are HOST[:PORT] addresses to use instead of the token's.
	Managers []string
	// Ephemeral guests keep no identity: their access ends when they stop.
	Ephemeral                 bool
	Hostname, Version, Commit string
	// Small is set in ovnd-guest. Refusals then name the full program, and not Linux.
	Small bool

	// ProxyAddr is the address of the proxy of `up --proxy`; empty: none. It connects to ProxyNetworks;
	// empty: all invited ones.
	ProxyAddr     string
	ProxyNetworks []string
	// DNSAddr is the address of a name server for the machine; zero: none.
	DNSAddr netip.AddrPort
	// Services are as for [Backend.StartSidecars].
	Services map[string]uint16
	Sidecar  sidecar.Options

	Log *slog.Logger // nil: slog.Default
}

// A daemon is one call of [Run].
type daemon struct {
	cfg     Config
	paths   statedir.Paths
	started time.Time
	backend *Backend
	dns     netip.AddrPort
	stop    context.CancelCauseFunc
	left    atomic.Bool // the client has left for good
}

// errRunning reports that another process uses the state directory.
var errRunning = errors.New("ovnd is already running")

// errStopped is the cause of a stop that the user asked for.
var errStopped = errors.New("stopped")

// Run joins as a guest and serves the API until ctx ends or a client stops it, and then returns nil. If its
// access ends, an ephemeral guest returns the reason; see [Backend.Follow]. It calls ready, unless that is
// nil, when clients can connect.
func Run(ctx context.Context, cfg Config, ready func(types.Status)) error {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	paths, err := statedir.Resolve(cfg.StateDir)
	if err != nil {
		return err
	}
	lock, err := paths.Lock(errRunning)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := lock.Sign(); err != nil {
		return fmt.Errorf("state directory %s: %w", paths.StateDir, err)
	}
	stacklog.Silence()
	watching, stopWatching := context.WithCancel(context.WithoutCancel(ctx)) // also while it drains
	defer stopWatching()
	go limits.LogRefusals(watching, cfg.Log)
	go limits.WatchMemory(watching) //nolint:errcheck // it returns none
	d := &daemon{cfg: cfg, paths: paths, started: time.Now()}
	if err := d.join(ctx); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	defer d.close()
	return d.serve(ctx, ready)
}

func (d *daemon) join(ctx context.Context) (err error) {
	cfg := guest.Config{Token: d.cfg.Token, Managers: d.cfg.Managers, Hostname: d.cfg.Hostname, Version: d.cfg.Version, Log: d.cfg.Log}
	secretDir := ""
	if !d.cfg.Ephemeral {
		cfg.Dir, secretDir = d.paths.GuestDir(), d.paths.StateDir
	}
	startsAnew := d.cfg.Ephemeral || !guest.HasState(cfg.Dir)
	if cfg.Token == "" && startsAnew {
		return errors.New(`this machine needs an invitation: run "ovnd invite create NAME --network NETWORK" on a manager, then run the command that it prints on this machine`)
	}
	cfg.Moves = d.cfg.Sidecar.IsSidecar || len(d.cfg.Services) > 0
	client, err := guest.Join(ctx, cfg)
	if err != nil {
		return err
	}
	d.backend, err = NewBackend(client, secretDir, d.cfg.Sidecar, d.cfg.Log)
	if err != nil {
		return errors.Join(err, client.Close())
	}
	return nil
}

func (d *daemon) close() {
	d.backend.Close()
	if !d.left.Load() {
		_ = d.backend.Client().Close() // the managers notice
	}
	d.cfg.Log.Info("guest stopped")
}

// serve serves the sockets, until the daemon is stopped or one of them fails.
func (d *daemon) serve(parent context.Context, ready func(types.Status)) (err error) {
	ctx, stop := context.WithCancelCause(parent)
	d.stop = stop
	defer stop(errStopped)
	sockets, closeSockets := context.WithCancel(context.WithoutCancel(ctx))
	var work sync.WaitGroup
	defer work.Wait()
	defer closeSockets()
	if err := d.backend.StartSidecars(ctx, d.cfg.Services); err != nil {
		return err
	}
	if err := d.openSockets(sockets, &work); err != nil {
		return err
	}
	defer d.backend.Drain() // first: the last requests may need the proxy
	work.Go(func() { watchMachine(sockets, currentClient{d.backend}, routeSource) })
	status := d.status()
	d.cfg.Log.Info("guest is running", "id", status.NodeID, "invitation", status.Guest.Invitation, "networks", status.Guest.Networks)
	if ready != nil {
		ready(status)
	}
	if err := d.backend.Follow(ctx, func() bool { return d.cfg.Ephemeral }); err != nil {
		return err
	}
	if cause := context.Cause(ctx); parent.Err() == nil && !errors.Is(cause, errStopped) {
		return cause
	}
	return nil
}

// openSockets opens the sockets for clients, and serves them in work until ctx ends.
func (d *daemon) openSockets(ctx context.Context, work *sync.WaitGroup) error {
	serveProxy, err := d.backend.OpenOwn(d.cfg.ProxyAddr, d.cfg.ProxyNetworks)
	if err != nil {
		return err
	}
	work.Go(func() { serveProxy(ctx) })
	serveForwards, err := d.backend.Forwarder().OpenForwards(ctx, d.cfg.Sidecar.Forwards)
	if err != nil {
		return err
	}
	work.Go(func() { serveForwards(ctx) })
	if d.cfg.DNSAddr.IsValid() {
		serveDNS, at, err := d.backend.OpenDNS(d.cfg.DNSAddr)
		if err != nil {
			return err
		}
		d.dns = at
		work.Go(func() { d.stop(serveDNS(ctx)) })
	}
	ln, err := localsock.Listen(d.paths.APISocket)
	if err != nil {
		return fmt.Errorf("api socket: %w", err)
	}
	work.Go(func() { d.stop(d.server().Run(ctx, ln)) })
	return nil
}

func (d *daemon) status() types.Status {
	s := types.Status{
		Version: d.cfg.Version, PID: os.Getpid(), StateDir: d.paths.StateDir,
		StartedAt: d.started, Uptime: int64(time.Since(d.started).Seconds()),
		Addresses: types.Addresses{API: d.paths.APISocket, DNS: d.dns},
		TUN:       types.TUNState{Mode: "never", Reason: "sandboxes need " + d.lacks(), NoContainers: "containers need " + d.lacks()},
		Limits:    limits.Current(),
	}
	s.Warnings = limits.Warnings(s.Limits)
	d.backend.Describe(&s)
	s.Health = d.cfg.Sidecar.Judge(&s)
	return s
}

func (d *daemon) counters() types.Counters {
	c := types.Counters{Time: time.Now(), StartedAt: d.started, Limits: limits.Current()}
	d.backend.AddCounters(&c)
	c.Warnings = append(c.Warnings, limits.Warnings(c.Limits)...)
	d.cfg.Sidecar.AddCounters(&c, new(d.status()))
	return c
}

// lacks returns what sandboxes and containers would need.
func (d *daemon) lacks() string {
	if d.cfg.Small {
		return "the full program"
	}
	return "Linux"
}
