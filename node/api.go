package node

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"

	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/faults"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// routes returns all routes of a member's socket.
func (n *Node) routes(s *apiserver.Server, metrics http.Handler, others *remote.Client) []router.Route {
	return slices.Concat(
		s.DockerRoutes(n.cluster, n.newBuilds(), others),
		apiserver.SwarmRoutes(swarmBackend{n.cluster, n}),
		s.VolumeRoutes(n.volumeClaims, others),
		s.OvndRoutes(n),
		s.CaptureRoutes(n, others),
		s.CheckRoutes(checkBackend{n}, n.policy, others),
		apiserver.CounterRoutes(n, metrics, others),
		apicore.ReconnectRoutes(n),
		apicore.ProxyRoutes(s.Streams(), n.proxies, apiserver.Upgrade),
		apicore.ServiceRoutes(s.Streams(), serviceBackend{n}),
		apiserver.InvitationRoutes(serviceBackend{n}),
		apiserver.KeyRoutes(n),
		apiserver.BackupRoutes(n, others),
		apiserver.FlowRoutes(flowBackend{n}, n.policy, others),
		faults.Routes(faultBackend{n}, n.containers, networkBackend{n.cluster, n}, others),
		apiserver.MoveRoutes(s.Streams(), n.cluster),
		apiserver.HandOverRoutes(n.cluster),
		apiserver.StackRoutes(n.cluster),
	)
}

// routes returns all routes of a guest's socket.
func (g *guestNode) routes(s *apiserver.Server, metrics http.Handler) []router.Route {
	others := s.NoOtherNodes()
	noClaims := func() (model.VolumeClaims, error) { return model.VolumeClaims{}, nil }
	return slices.Concat(
		s.DockerRoutes(apiserver.GuestState(g.swarmInfo), g.newBuilds(), others),
		apiserver.GuestSwarmRoutes(g.leave, daemon.NoManagement),
		s.VolumeRoutes(noClaims, others),
		s.OvndRoutes(g),
		s.CaptureRoutes(g, others),
		s.GuestCheckRoutes(guestCheckBackend{checkBackend{g.Node}, g}, g.programs),
		apiserver.CounterRoutes(g, metrics, others),
		apicore.ReconnectRoutes(g.programs),
		apicore.ProxyRoutes(s.Streams(), g.programs, apiserver.Upgrade),
		apicore.ServiceRoutes(s.Streams(), guestServices{g.programs, g}),
	)
}

// openAPI serves a member's socket, and its end of the managers' channel.
func (n *Node) openAPI(ctx context.Context) (*subsystem.Subsystem, error) {
	s, metrics := n.newAPIServer(networkBackend{n.cluster, n}), n.metricsOf(n.Counters, n.Status)
	others := s.OtherNodes(n.cluster, nodeDialer{n})
	forManagers := s.ChannelRoutes(n, checkBackend{n}, n, n.volumeAgent, flowBackend{n}, faultBackend{n}, n, others)
	return n.serveAPI(ctx, s, n.routes(s, metrics, others), metrics, n.proxies, serviceBackend{n}, func(ctx context.Context) {
		go n.followEvents(ctx)
		go n.volumeAgent.ExpireStaged(ctx)
		_ = s.RunChannel(ctx, n.channel, forManagers) // its listener fails only when it is closed
	})
}

// openAPI serves a guest's socket.
func (g *guestNode) openAPI(ctx context.Context) (*subsystem.Subsystem, error) {
	s, metrics := g.newAPIServer(guestNetworks{g.overlay}), g.metricsOf(g.Counters, g.Status)
	return g.serveAPI(ctx, s, g.routes(s, metrics), metrics, g.programs, g.programs)
}

func (n *Node) newAPIServer(networks apiserver.NetworkBackend) *apiserver.Server {
	return apiserver.New(n, networks, n.containers, n.images, n.volumeBackend(), n.events, n.log)
}

func (n *Node) volumeBackend() apiserver.VolumeBackend {
	return n.images.VolumeBackend(n.events, n.containers.VolumeUsers)
}

// serveAPI opens the API's socket, and the ports of the node's own proxy, forwards and metrics. The functions in
// also run as long as the API.
func (n *Node) serveAPI(
	ctx context.Context, s *apiserver.Server, routes []router.Route, metrics http.Handler,
	proxies apicore.ProxyBackend, services apicore.ServiceBackend, also ...func(context.Context),
) (*subsystem.Subsystem, error) {
	ln, err := listenAPI(n.paths.APISocket, n.images.Socket, n.log, n.adoptRuntimeDir)
	if err != nil {
		return nil, err
	}
	own, err := proxies.OpenOwn(n.cfg.ProxyAddr, n.cfg.ProxyNetworks)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	scraped, err := n.openMetrics(metrics)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	forwarder := sidecar.Forwarder{Open: proxies.OpenForward, Services: services.Services, Log: n.log}
	forwards, err := forwarder.OpenForwards(ctx, n.cfg.Sidecar.Forwards)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return subsystem.Start(ctx, "api", func(ctx context.Context) error {
		var serving sync.WaitGroup
		defer serving.Wait()
		for _, run := range append(also, own, forwards, scraped) {
			serving.Go(func() { run(ctx) })
		}
		return s.Run(ctx, apiListener{ln, n.tasks}, routes, n.tasks.DockerDriver())
	}), nil
}

// followEvents publishes the swarm's events.
func (n *Node) followEvents(ctx context.Context) {
	for m := range n.cluster.WatchEvents(ctx) {
		n.events.Publish(m)
	}
}
