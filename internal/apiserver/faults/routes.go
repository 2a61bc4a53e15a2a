// Package faults serves "ovnd fault": a manager resolves the two ends of a fault, and lends the fault to all
// nodes while the request lasts.
//
// A gap ends the fault. There is one if a node that runs an end has restarted, has not answered for 5 s, or does not
// answer when the fault ends; if a node started a task of an end before it got the fault; if a node got the fault
// within 30 s after one of its tasks ended, because that task may have been an end; and if a new node does not accept
// the fault within 30 s.
package faults

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

const (
	// Path is the path of the faults, on the node's socket and on the managers' channel.
	Path = "/ovnd/faults"
	// SurveyPath is the path by which a manager asks another node about the ends of a fault.
	SurveyPath = "/ovnd/fault-survey"
)

// A Backend applies faults to this node's packets.
type Backend interface {
	// PutFault applies a fault for the time of a lease, or renews that. The error's text calls the node "it".
	PutFault(f *fault.Fault) (fault.Applied, error)
	// RemoveFault returns when the fault has ended on this node.
	RemoveFault(id string)
	// SurveyFault returns what this node knows of the ends of a fault.
	SurveyFault(f *fault.Fault) fault.Survey
}

// Containers lists the containers of this node.
type Containers interface{ Containers() []model.Container }

// Networks lists the networks.
type Networks interface {
	GetNetworks(ctx context.Context) ([]network.Network, error)
}

// faultAPI serves "ovnd fault" on a manager.
type faultAPI struct {
	*remote.Client
	local    localFaults
	networks Networks
	sessions sync.Map // *faultSession, by the fault's ID
}

// Routes returns the routes for users.
func Routes(backend Backend, containers Containers, networks Networks, rm *remote.Client) []router.Route {
	a := &faultAPI{Client: rm, local: localFaults{backend, containers}, networks: networks}
	return []router.Route{
		router.NewPostRoute(Path, apicore.Session(rm.Streams, a.check, a.open)),
		router.NewDeleteRoute(Path+"/{id}", a.end),
	}
}

func (a *faultAPI) check(req types.FaultRequest) error {
	if _, err := fault.New(types.Fault{FaultRequest: req}); err != nil {
		return apicore.Invalid("%v", err)
	}
	if !a.IsManager() {
		return cerrdefs.ErrUnavailable.WithMessage("only a manager can inject a fault, because all nodes have to apply it: run the command on a manager")
	}
	return nil
}

// open returns when a fault is in force on all nodes.
func (a *faultAPI) open(ctx context.Context, req types.FaultRequest) (types.Fault, apicore.ProxySession, error) {
	nodes, err := a.leases()
	if err != nil {
		return types.Fault{}, nil, err
	}
	f, err := a.resolve(ctx, req, nodes)
	if err != nil {
		for _, l := range nodes {
			l.node.remove("") // it has no fault
		}
		return types.Fault{}, nil, err
	}
	s := a.newSession(ctx, f)
	if err := s.start(nodes); err != nil {
		s.Close()
		return types.Fault{}, nil, err
	}
	return f.Fault, s, nil
}

// end ends a fault that this manager has made, and answers when it has ended on all nodes.
func (a *faultAPI) end(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	s, ok := a.sessions.Load(vars["id"])
	if !ok {
		return cerrdefs.ErrNotFound.WithMessage("this node has no such fault: it may have ended")
	}
	report, err := s.(*faultSession).end()
	switch {
	case err != nil:
		return cerrdefs.ErrConflict.WithMessage(err.Error())
	case httputils.BoolValue(r, "report"):
		return httputils.WriteJSON(w, http.StatusOK, report)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// localFaults are the faults of this node.
type localFaults struct {
	backend    Backend
	containers Containers
}

// survey returns what this node knows of the ends of a fault.
func (l localFaults) survey(_ context.Context, f *fault.Fault) (fault.Survey, error) {
	survey := l.backend.SurveyFault(f)
	survey.Parties = append(survey.Parties, l.stopped(f)...)
	survey.Parties = survey.Parties[:min(len(survey.Parties), fault.MaxParties)]
	return survey, nil
}

// stopped returns the containers at an end of a fault that have yet to start.
func (l localFaults) stopped(f *fault.Fault) (list []fault.Party) {
	for _, c := range l.containers.Containers() {
		p := partyOf(c)
		if !remote.IsTask(c) && c.State.Status != container.StateRunning && f.Matches(p.Names()) {
			list = append(list, p)
		}
	}
	return list
}

// partyOf returns a container that may join any network.
func partyOf(c model.Container) fault.Party {
	return fault.Party{Name: c.Name, Service: directory.ComposeServiceOf(c.Labels).Name(), AnyNetwork: true}
}

func (l localFaults) put(_ context.Context, f *fault.Fault) (fault.Applied, error) {
	return l.backend.PutFault(f)
}

func (l localFaults) remove(id string) { l.backend.RemoveFault(id) }

// byContainerID replaces the IDs of this node's containers in an end by their names.
func (l localFaults) byContainerID(end string) string {
	members, containers := strings.Split(end, ","), l.containers.Containers()
	for i, member := range members {
		id, _, _ := strings.Cut(strings.TrimSpace(member), ":")
		if c, err := remote.FindContainer(containers, id); err == nil && len(id) >= remote.ShortID && strings.HasPrefix(c.ID, id) {
			members[i] = strings.Replace(member, id, c.Name, 1)
		}
	}
	return strings.Join(members, ",")
}

// readFault reads the fault in a manager's request.
func readFault(r *http.Request, id string) (*fault.Fault, error) {
	var spec types.Fault
	body := json.NewDecoder(r.Body)
	body.DisallowUnknownFields() // an effect of a later version must not be left out silently
	if err := body.Decode(&spec); err != nil {
		return nil, apicore.Invalid("it does not understand the fault: %v", err)
	}
	spec.ID = id
	f, err := fault.New(spec)
	if err != nil {
		return nil, apicore.Invalid("it does not understand the fault: %v", err)
	}
	return f, nil
}

// A Borrower takes the faults that managers lend to this node.
type Borrower struct {
	local localFaults
	audit remote.AuditFunc
}

// NewBorrower returns the handlers for the managers' channel.
func NewBorrower(backend Backend, containers Containers, audit remote.AuditFunc) Borrower {
	return Borrower{localFaults{backend, containers}, audit}
}

// Survey answers with what this node knows of the ends of a fault.
func (b Borrower) Survey(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	f, err := readFault(r, "")
	if err != nil {
		return err
	}
	b.audit(ctx, "survey", f.From, "fault", f.String())
	answer, _ := b.local.survey(ctx, f) // only another node fails
	return httputils.WriteJSON(w, http.StatusOK, answer)
}

// Put applies a fault, or renews its lease.
func (b Borrower) Put(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	f, err := readFault(r, vars["id"])
	if err != nil {
		return err
	}
	applied, err := b.local.put(ctx, f)
	if err != nil {
		return cerrdefs.ErrConflict.WithMessage(err.Error())
	}
	if applied.New {
		b.audit(ctx, "fault", f.From, "fault", f.String())
	}
	return httputils.WriteJSON(w, http.StatusOK, applied)
}

// Remove ends a fault on this node.
func (b Borrower) Remove(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	b.local.remove(vars["id"])
	return httputils.WriteJSON(w, http.StatusOK, struct{}{})
}
