package daemon

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A forward's port stays open whatever happens to its way. This file finds out whether the way works, for the probes, the
// warnings and a changeover.

// forwardInterval is the time between two looks at a sidecar's forwards, and limits each.
const forwardInterval = 2 * time.Second

// forwardHealth has the forwards that worked before the invitation changed, until they have worked again. It is safe for
// concurrent use.
type forwardHealth struct {
	mu       sync.Mutex
	suspects map[string]error // by forwardKey; nil: no check has failed
	since    time.Time        // the last change of the invitation
}

func forwardKey(p types.ProxyState) string { return p.Listen + "/" + p.Protocol }

func (h *forwardHealth) suspect(forwards []types.ProxyState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.suspects == nil {
		h.suspects = make(map[string]error)
	}
	h.since = time.Now()
	for _, p := range forwards {
		h.suspects[forwardKey(p)] = nil
	}
}

func (h *forwardHealth) all() map[string]error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.suspects)
}

// set records the result of a check. An early success may come from answers for the former invitation.
func (h *forwardHealth) set(key string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.suspects[key] = err; err == nil && time.Since(h.since) > 2*forwardInterval {
		delete(h.suspects, key)
	}
}

func (b *Backend) openForwards() []types.ProxyState {
	return slices.DeleteFunc(b.States(), func(p types.ProxyState) bool { return p.Kind != "forward" })
}

// workingForwards returns the forwards that lead to a network on the current link.
func (b *Backend) workingForwards(ctx context.Context) []types.ProxyState {
	l := b.link()
	return slices.DeleteFunc(b.openForwards(), func(p types.ProxyState) bool { return l.checkForward(ctx, p) != nil })
}

// checkForward returns an error unless a link knows a forward's target, has an address there, and may connect.
func (l *link) checkForward(ctx context.Context, p types.ProxyState) error {
	ctx, cancel := context.WithTimeout(ctx, forwardInterval)
	defer cancel()
	name, port, _ := net.SplitHostPort(p.Target) // the hub has checked it
	networks := l.stacks.Select(p.Networks)
	found, err := (&endpoint.Endpoint{Networks: networks, Names: l.stacks.Names()}).Locate(ctx, name)
	var host endpoint.Host
	if err == nil {
		host, err = networks.Host(ctx, found.Network.ID)
	}
	if err == nil && len(l.client.Status().Allow) > 0 {
		to, _ := netip.ParseAddrPort(net.JoinHostPort(found.Addrs[0].String(), port))
		// Rules of services are another matter: they may allow the guest only once it is an instance.
		if denial := endpoint.Denial(ctx, host, cmp.Or(p.Protocol, "tcp"), to); denial != nil && strings.Contains(denial.Error(), "--allow") {
			err = denial
		}
	}
	if err != nil {
		return fmt.Errorf("the forward to %s: %w", p.Target, err)
	}
	return nil
}

// watchForwards keeps addresses for a sidecar's forwards, and checks the suspects, until ctx ends.
func (b *Backend) watchForwards(ctx context.Context) {
	for {
		if l := b.link(); l.client.Connected() {
			b.attachForwards(ctx, l)
			b.checkSuspects(ctx, l)
		}
		select {
		case <-ctx.Done():
			return
		case <-wakeup.AlignedAfter(forwardInterval):
		}
	}
}

func (b *Backend) checkSuspects(ctx context.Context, l *link) {
	forwards := b.openForwards()
	for key, before := range b.forwards.all() {
		var err error
		if i := slices.IndexFunc(forwards, func(p types.ProxyState) bool { return forwardKey(p) == key }); i >= 0 {
			err = l.checkForward(ctx, forwards[i])
		}
		if b.forwards.set(key, err); err != nil && before == nil {
			b.log.Warn("a forward does not work with the new invitation", "error", err)
		}
	}
}

// attachForwards gets an address on each network that a forward needs, and records if there is no room.
func (b *Backend) attachForwards(ctx context.Context, l *link) {
	ctx, cancel := context.WithTimeout(ctx, forwardInterval)
	defer cancel()
	all, forwards := l.client.Store().Networks(), b.openForwards()
	for _, snap := range all {
		isPinned := func(p types.ProxyState) bool { return slices.Equal(p.Networks, []string{snap.Name}) }
		isNamed := func(req types.ForwardRequest) bool { return len(all) == 1 || slices.Contains(req.Networks, snap.Name) }
		if !slices.ContainsFunc(forwards, isPinned) && !slices.ContainsFunc(b.options.Forwards, isNamed) {
			continue
		}
		if _, err := l.stacks.Select(nil).Host(ctx, snap.ID); err != nil {
			if cerrdefs.IsResourceExhausted(err) {
				l.noRoom.Store(&err)
			}
			return
		}
	}
	l.noRoom.Store(nil)
}

// sidecarWarnings returns what keeps a connected sidecar from its job.
func (b *Backend) sidecarWarnings() (list []types.Warning) {
	l := b.link()
	full := l.noRoom.Load()
	for _, app := range l.sidecars.all {
		full = cmp.Or(full, app.noRoom.Load())
	}
	if full != nil {
		list = append(list, types.Warning{
			Code: types.WarnNoRoom, Level: types.LevelError,
			Cause: "The sidecar gets no address: " + (*full).Error(), Remedy: "It tries again by itself, and serves once there is room",
		})
	}
	suspects := b.forwards.all()
	for _, key := range slices.Sorted(maps.Keys(suspects)) {
		if err := suspects[key]; err != nil {
			list = append(list, types.Warning{
				Code: types.WarnForward, Level: types.LevelWarning,
				Cause: "The new invitation has ended " + err.Error(), Remedy: "Put an invitation that allows it into " + b.options.TokenFile.Path + ", or remove the forward",
			})
		}
	}
	return list
}
