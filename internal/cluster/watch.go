package cluster

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Actions on the swarm's objects.
const (
	onCreate = swarmapi.WatchActionKindCreate
	onUpdate = swarmapi.WatchActionKindUpdate
	onRemove = swarmapi.WatchActionKindRemove
)

// whileManager calls follow with the connection to the local manager, and again after
// follow has returned, until ctx ends. While this node is not a manager it calls otherwise
// instead, which may be nil. subject names what follow watches, for the log.
func (l *localNode) whileManager(ctx context.Context, subject string, follow func(context.Context, *grpc.ClientConn) error, otherwise func()) {
	for {
		r, changed := l.current()
		if conn := r.snapshot().conn; conn != nil {
			if err := follow(ctx, conn); err != nil && ctx.Err() == nil {
				l.log.Debug("cannot watch the swarm", "subject", subject, "error", err)
			}
		} else if otherwise != nil {
			otherwise()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-wakeup.AlignedAfter(time.Second): // only the stream broke: try again
		}
	}
}

// A watch selects actions on objects of a kind.
type watch struct {
	kind      string
	moreKinds []string
	actions   swarmapi.WatchActionKind
	// onFollowers is set if managers other than the leader need the result. Their own store reports a change, but the
	// leader answers their requests, and it may apply the change later than they do.
	onFollowers bool
}

// leaderLag is the time after a change at which a follower asks the leader again.
const leaderLag = 2 * time.Second

// onChanges calls f at once, and again after the actions of a watch, until f
// fails or the stream breaks. All changes during one call lead to one more call.
func onChanges(ctx context.Context, conn *grpc.ClientConn, w watch, f func(swarmapi.ControlClient) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	request := new(swarmapi.WatchRequest)
	for _, kind := range append([]string{w.kind}, w.moreKinds...) {
		request.Entries = append(request.Entries, &swarmapi.WatchRequest_WatchEntry{Kind: kind, Action: w.actions})
	}
	stream, err := swarmapi.NewWatchClient(conn).Watch(ctx, request)
	if err != nil {
		return err
	}
	changed := make(chan struct{}, 1)
	go func() {
		for {
			// The first message is empty. It means that all later changes will be delivered.
			if _, err := stream.Recv(); err != nil {
				cancel(err)
				return
			}
			wakeup.Signal(changed)
		}
	}()
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-again:
		case <-changed:
			if w.onFollowers {
				again = time.After(leaderLag)
			}
		}
		if err := f(swarmapi.NewControlClient(conn)); err != nil {
			return err
		}
	}
}

// WatchRunning calls changed with the swarm's running tasks, at once and after each change, while this node
// is a manager. It returns when ctx ends.
func (c *Cluster) WatchRunning(ctx context.Context, changed func(model.RunningTasks)) {
	c.whileManager(ctx, "running tasks", func(ctx context.Context, conn *grpc.ClientConn) error {
		return onChanges(ctx, conn, watch{kind: "task", actions: onUpdate | onRemove}, func(ctl swarmapi.ControlClient) error {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{})
			if err == nil {
				changed(runningTasks(resp.Tasks))
			}
			return err
		})
	}, nil)
}

func runningTasks(tasks []*swarmapi.Task) (running model.RunningTasks) {
	slices.SortFunc(tasks, func(a, b *swarmapi.Task) int { return cmp.Or(cmp.Compare(a.Slot, b.Slot), cmp.Compare(a.ID, b.ID)) })
	for _, t := range tasks {
		if t.Spec.GetContainer() == nil || t.Status.State > swarmapi.TaskStateRunning {
			continue
		}
		// Ports in ingress mode open before the task runs, so they are open when a client sees it running.
		running.Ports = append(running.Ports, ingressPortsOf(t)...)
		if t.Status.State != swarmapi.TaskStateRunning {
			continue
		}
		var addrs []model.NetworkAddr
		for _, a := range t.Networks {
			addrs = appendAddrs(addrs, a.Network.ID, a.Addresses...)
		}
		running.Addrs = append(running.Addrs, addrs...)
		if t.Status.PortStatus != nil {
			running.Ports = append(running.Ports, publishedPorts(t.Status.PortStatus.Ports, swarmapi.PublishModeHost, addrs)...)
		}
	}
	return running
}

func ingressPortsOf(t *swarmapi.Task) []model.PublishedPort {
	if t.Endpoint == nil {
		return nil
	}
	var vips []model.NetworkAddr
	for _, vip := range t.Endpoint.VirtualIPs {
		vips = appendAddrs(vips, vip.NetworkID, vip.Addr)
	}
	return publishedPorts(t.Endpoint.Ports, swarmapi.PublishModeIngress, vips)
}

func publishedPorts(ports []*swarmapi.PortConfig, mode swarmapi.PortConfig_PublishMode, servers []model.NetworkAddr) (list []model.PublishedPort) {
	for _, p := range ports {
		if p.PublishMode == mode && p.PublishedPort != 0 {
			port := directory.Port{Protocol: directory.Protocol(p.Protocol), Target: uint16(p.TargetPort), Published: uint16(p.PublishedPort)}
			list = append(list, model.PublishedPort{Port: port, Servers: servers})
		}
	}
	return list
}

// appendAddrs appends addresses that are written with the length of their subnet.
func appendAddrs(list []model.NetworkAddr, networkID string, prefixes ...string) []model.NetworkAddr {
	for _, text := range prefixes {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, model.NetworkAddr{NetworkID: networkID, Addr: p.Addr()})
		}
	}
	return list
}
