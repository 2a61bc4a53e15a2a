package workload

import (
	"errors"
	"fmt"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/node/config"
)

// This file gives a task its list of allowed hosts.

// egressOf returns the list with which a task begins. spec is nil for a command.
func egressOf(owner owner, spec *model.Task) policy.Egress {
	switch owner {
	case ownerService:
		return policy.EgressOf(spec.ServiceLabels)
	case ownerContainer:
		return policy.EgressOf(spec.Labels)
	default:
		return policy.Egress{}
	}
}

// firstEgress returns the list of a new task. Under `ovnd test --egress` a container without a label gets that list,
// unless it uses the network of another task, whose list holds.
func (r *Runner) firstEgress(req *Request) policy.Egress {
	e, ofTest := egressOf(req.owner(), req.Spec), r.cfg.Node.Test.Egress
	if e.Limited || ofTest == nil || req.Container == nil || req.Container.NoNetwork {
		return e
	}
	e, _ = policy.ParseEgress(*ofTest) // `ovnd test` has checked it
	return e
}

// recordedEgress returns the list of a task whose record has none. Version 0.6 has enforced the list of a container
// in spite of the label ovnd.audit, and an upgrade does not change that while the container runs.
func recordedEgress(owner owner, spec *model.Task) policy.Egress {
	e := egressOf(owner, spec)
	e.Audited = e.Audited && owner != ownerContainer
	return e
}

func egressOfCommand(req *types.AttachRequest) (policy.Egress, error) {
	if req.Egress == nil {
		return policy.Egress{}, nil
	}
	egress, err := policy.ParseEgress(*req.Egress)
	if err == nil && req.Elsewhere {
		err = errors.New("an allowlist cannot be enforced for a container of another engine, which has its own default route")
	}
	if err != nil {
		return egress, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	return egress, nil
}

// checkEgress refuses a task whose list cannot hold. Docker or an earlier release may have accepted it.
func (r *Runner) checkEgress(req *Request) error {
	if !egressOf(req.owner(), req.Spec).Enforced() {
		return nil
	}
	_, bare := r.withoutSandbox(req)
	joins := req.Container != nil && req.Container.JoinNetwork != nil
	return r.whyUnlimited(bare, req.Spec.HostNetwork || joins)
}

// whyUnlimited returns an error if a task's packets do not pass the gateway.
func (r *Runner) whyUnlimited(bare, sharesNetwork bool) error {
	var reason string
	switch {
	case sharesNetwork:
		reason = "the task has no network of its own: remove the label"
	case bare:
		reason = fmt.Sprintf("the task has no namespaces on node %s: remove the label, or add --constraint engine.labels.%s==true", r.cfg.Node.Hostname, config.LabelTUN)
	default:
		return nil
	}
	return cerrdefs.ErrInvalidArgument.WithMessage("label " + label.Egress.Key + " cannot hold, because " + reason)
}

func (ns *namespace) setEgress(e policy.Egress) {
	ns.info.warn("read its allowed hosts", ns.guard.Set(e))
}

// applyEgress gives a service's task the list that a manager has sent. e is nil if none has.
func (t *Task) applyEgress(e *policy.Egress) {
	if e != nil && *e != t.ns.guard.Egress() {
		t.ns.setEgress(*e)
		t.save()
	}
	if err := t.runner.whyUnlimited(t.bare, t.spec.HostNetwork); err != nil && t.ns.guard.Egress().Enforced() {
		t.evict(err.Error())
	}
}

// blameEgress adds the hosts that the list has denied to the exit of a service's task that has failed.
func (ns *namespace) blameEgress(exit model.Exit) model.Exit {
	const maxNamed = 5
	denied := ns.guard.Denied()
	if ns.info.owner != ownerService || exit.Code == 0 || exit.Error != "" || len(denied) == 0 {
		return exit
	}
	exit.Error = fmt.Sprintf("its label %s has denied %s", label.Egress, strings.Join(denied[:min(len(denied), maxNamed)], ", "))
	if len(denied) > maxNamed {
		exit.Error += ` and more: see "ovnd flows --denied"`
	}
	return exit
}

// An unlistedSession passes a command's journal on. It implements [apicore.ProxySession].
type unlistedSession struct {
	entries chan string
	done    chan struct{} // closed after the last entry of a command that has ended
	closed  chan struct{}
}

// OpenUnlisted returns a session whose notices are the entries that the list of a command lacks.
func (r *Runner) OpenUnlisted(id string) (apicore.ProxySession, error) {
	t := r.Task(id)
	if t == nil || t.owner != ownerCommand {
		return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no command has the ID %q", id))
	}
	s := &unlistedSession{entries: make(chan string), done: make(chan struct{}), closed: make(chan struct{})}
	go s.follow(t)
	return s, nil
}

func (s *unlistedSession) follow(t *Task) {
	defer close(s.done)
	for sent := 0; ; {
		ended := t.hasEnded()
		entries, grown := t.ns.guard.Journal.After(sent)
		for _, entry := range entries {
			select {
			case s.entries <- entry:
			case <-s.closed:
				return
			}
		}
		if ended {
			return
		}
		sent += len(entries)
		select {
		case <-grown:
		case <-t.ended:
		case <-s.closed:
			return
		}
	}
}

func (s *unlistedSession) Notices() <-chan string { return s.entries }
func (s *unlistedSession) Done() <-chan struct{}  { return s.done }
func (s *unlistedSession) Err() error             { return errors.New("the command has ended") }
func (s *unlistedSession) Close()                 { close(s.closed) }
