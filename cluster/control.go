package cluster

import (
	"context"
	"errors"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// controlClient returns the control API of the local manager, or Docker's error
// message if there is none.
func (l *localNode) controlClient() (swarmapi.ControlClient, error) {
	r, _ := l.current()
	st := r.snapshot()
	switch {
	case st.control != nil:
		return st.control, nil
	case st.node == nil:
		if errors.Is(st.err, errSwarmLocked) || errors.Is(st.err, errCertExpired) {
			return nil, st.err
		}
		return nil, errNotInSwarm
	case st.node.Manager() != nil:
		return nil, errManagerNotReady
	}
	return nil, errWorker
}

// onManager calls f with the control API of the local manager and a context that
// ends after requestTimeout.
func onManager[T any](ctx context.Context, l *localNode, f func(context.Context, swarmapi.ControlClient) (T, error)) (T, error) {
	ctl, err := l.controlClient()
	if err != nil {
		var zero T
		return zero, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	out, err := f(ctx, ctl)
	if err != nil && strings.Contains(err.Error(), "dial unix "+l.cfg.ControlSocket) {
		err = errManagerNotReady // the manager is starting, or the node was demoted
	}
	return out, err
}

// labelFilters parses the key=value terms of a label filter.
func labelFilters(terms []string) map[string]string {
	m := make(map[string]string, len(terms))
	for _, t := range terms {
		k, v, _ := strings.Cut(t, "=")
		m[k] = v
	}
	return m
}
