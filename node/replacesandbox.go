package node

import (
	"context"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
)

// sandboxOf returns the sandbox that is to take a service's place, or nil if the request names none.
func (n *Node) sandboxOf(req types.ReplaceRequest) (box *sessions.Sandbox, err error) {
	if req.Sandbox == "" {
		return box, nil
	}
	t := n.tasks.Task(req.Sandbox)
	if t == nil {
		return nil, cerrdefs.ErrNotFound.WithMessage("no sandbox has the ID " + req.Sandbox)
	}
	return &sessions.Sandbox{Listeners: t.Listeners, Dial: t.DialInside, Ended: t.Ended()}, nil
}

// protectSandbox applies a service's rules to the addresses of the sandbox that takes its place, if there is one.
func (n *Node) protectSandbox(id, service string) error {
	t := n.tasks.Task(id)
	if t == nil {
		return nil
	}
	s, err := n.cluster.GetService(service, false)
	if err == nil {
		t.ObeyRulesOf(s.ID, s.Spec.Name, s.Spec.Labels)
	}
	return err
}

// leaser implements overlay.Leaser.
type leaser struct{ *cluster.Cluster }

func (l leaser) ServiceNetwork(ctx context.Context, service, target string) (id string, err error) {
	s, err := l.GetService(service, false)
	if err != nil {
		return "", err
	}
	nw, err := l.GetNetwork(ctx, target)
	if err != nil {
		return "", err
	}
	if !slices.ContainsFunc(s.Spec.TaskTemplate.Networks, func(c swarm.NetworkAttachmentConfig) bool { return c.Target == nw.ID }) {
		return "", nil
	}
	return nw.ID, nil
}
