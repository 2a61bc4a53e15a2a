package sidecar

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/ovnd/ovnd/api/types"
)

// The errors of this file are the bodies of failed probes, which anybody may read. So they quote no other errors.

var (
	errAccessEnded = errors.New("the guest's access has ended: it needs a new invitation")
	errNoRoom      = errors.New(`the sidecar gets no address: "ovnd status" says what is full`)
	errStopping    = errors.New("stopping")
)

// Life records whether the process has started, and whether it is stopping. The methods of a nil *Life do nothing.
type Life struct{ started, stopping atomic.Bool }

// SetStopping makes the process count as alive, and not ready, while it drains.
func (l *Life) SetStopping() {
	if l != nil {
		l.stopping.Store(true)
	}
}

// Judge returns the one verdict that the probes, `ovnd health` and the metrics show.
func (o *Options) Judge(s *types.Status) *types.Health {
	life := cmp.Or(o.Life, new(Life))
	notStarted, notReady, notLive := checkStarted(s, o.Forwards), checkReady(s), checkLive(s)
	if notStarted == nil || life.started.Load() {
		life.started.Store(true)
		notStarted = nil
	}
	if o.WaitsForInvitation() {
		notLive = nil
	}
	if life.stopping.Load() {
		notReady, notLive = errStopping, nil
	}
	return &types.Health{NotStarted: text(notStarted), NotReady: text(cmp.Or(notStarted, notReady)), NotLive: text(notLive)}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// AddCounters copies the values for the metrics from s to c. s must already have the result of Judge.
func (o *Options) AddCounters(c *types.Counters, s *types.Status) {
	c.Health, c.Sidecars, c.Forwards = s.Health, s.Sidecars, make(map[string]bool)
	for _, req := range o.Forwards {
		c.Forwards[req.Target] = isOpen(s, req)
	}
}

// isOpen reports whether a port listens for a forward.
func isOpen(s *types.Status, req types.ForwardRequest) bool {
	return slices.ContainsFunc(s.Proxies, func(p types.ProxyState) bool {
		name, _, _ := strings.Cut(p.Target, ":")
		return p.Kind == "forward" && slices.Contains([]string{p.Target, name}, req.Target)
	})
}

// absenceCodes are the warnings of a node that reaches no working manager.
var absenceCodes = []string{types.WarnNoManager, types.WarnNoLeader, types.WarnNoNetwork, types.WarnNoPeers, types.WarnProxyPassword}

func isAbsence(w types.Warning) bool { return slices.Contains(absenceCodes, w.Code) }

func managerIsAway(s *types.Status) bool {
	return s.State == "pending" || slices.ContainsFunc(s.Warnings, isAbsence)
}

// checkLive returns an error if only a restart can help.
func checkLive(s *types.Status) error {
	if s.Guest != nil && s.State == "error" {
		return errAccessEnded
	}
	return nil
}

// checkStarted returns nil if the application can start: the node is in its swarm, is an instance of its
// services, and listens for its forwards.
func checkStarted(s *types.Status, forwards []types.ForwardRequest) error {
	if err := checkLive(s); err != nil {
		return err
	}
	if s.State != "active" || s.Role == "" {
		return fmt.Errorf("not in a swarm yet: the state is %s", s.State)
	}
	if s.Guest != nil && slices.ContainsFunc(s.Warnings, func(w types.Warning) bool { return w.Code == types.WarnNoRoom }) {
		return errNoRoom
	}
	for _, app := range s.Sidecars {
		if app.Task == "" {
			return noInstance(app)
		}
	}
	for _, req := range forwards {
		if !isOpen(s, req) {
			return fmt.Errorf("the forward to %s is not open: the log says why", req.Target)
		}
	}
	return nil
}

func noInstance(app types.SidecarState) error {
	return fmt.Errorf(`no instance of service %s: check that it exists, with "ovnd service ls" on a manager`, app.Service)
}

// checkReady returns nil if a node that has started serves its application, or would if a manager answered.
// Otherwise Kubernetes would take all pods out of its own Services whenever the manager restarts.
func checkReady(s *types.Status) error {
	if err := checkLive(s); err != nil {
		return err
	}
	away := managerIsAway(s)
	if s.State != "active" && !away {
		return fmt.Errorf("not in a swarm: the state is %s", s.State)
	}
	for _, w := range s.Warnings {
		if w.Level == types.LevelError && !isAbsence(w) {
			return fmt.Errorf(`the node has the error %s: "ovnd status" explains it`, w.Code)
		}
	}
	for _, app := range s.Sidecars {
		switch {
		case app.Task == "" && !away:
			return noInstance(app)
		case app.Task != "" && !app.Ready:
			return fmt.Errorf("the application of service %s fails its check", app.Service)
		}
	}
	return nil
}
