package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy"
)

// A View is what the machine that explains a check knows beyond the traces. Its functions may be slow, and are
// called only when a step needs them.
type View struct {
	// Names lists the names on all networks that the machine knows.
	Names func() []Name
	// Limit tells the user which names the machine cannot know. It is empty on a manager.
	Limit string
	// OpenPorts returns those of the endpoint of an attempt.
	OpenPorts func(ctx context.Context, networkID string, a Attempt) (Ports, error)
	// WhyNotReady says why a service has no ready task, and how to change that. It may be nil.
	WhyNotReady func(service string) (cause, remedy string)
	// Stopped returns a container that would have a name on one of some networks if it ran, or "". It may be nil.
	Stopped func(name string, networks []string) string
	// NodeDown reports whether the swarm has lost the node of a task. It may be nil.
	NodeDown func(task string) bool
	// Policy has the rules of services. It is nil on a guest, which must not learn their other sources.
	Policy *policy.Policy
}

// A Source is a task, container or guest from which the connection was to be tried.
type Source struct {
	Name    string
	Service string // empty: it is no task
	Node    string // host name; empty on a guest
	Trace   *Trace // nil after an error
	Err     error
	Remedy  string // for Err; may be empty
}

func (s *Source) String() string { return onNode(s.Name, s.Node) }

// Explain returns the steps of the first source whose connection fails, or else those of the first source.
// Sources that could not try are warnings, unless none could. sources must not be empty.
func Explain(ctx context.Context, v View, req types.CheckRequest, sources []Source) types.CheckResponse {
	v.Names = sync.OnceValue(v.Names)
	var shown *explainer
	var untried report
	var working []string
	for i := range sources {
		s := &sources[i]
		if s.Trace == nil {
			untried.warn(types.StepSource, fmt.Sprintf("cannot try from %s: %v", s, s.Err), s.Remedy)
			continue
		}
		e := &explainer{view: v, req: req, source: s, Trace: s.Trace}
		if e.connects() {
			working = append(working, s.String())
		}
		if shown == nil || !shown.failed() && !e.connects() {
			e.explain(ctx)
			shown = e
		}
	}
	if shown == nil {
		untried[len(untried)-1].Result = types.CheckFail
		return untried.response()
	}
	return slices.Concat(report{shown.sourceStep(working)}, untried, shown.report).response()
}

// connects reports whether the trace shows no failure.
func (e *explainer) connects() bool {
	if e.Unlisted != nil && e.Unlisted.Enforced() {
		return false
	}
	if e.Network == "" {
		return slices.ContainsFunc(e.Attempts, func(a Attempt) bool { return !e.fails(a) })
	}
	return len(e.Attempts) > 0 && !slices.ContainsFunc(e.attemptsAndVIP(), func(a Attempt) bool { return e.fails(a) || e.unreachable(a) || e.brokenByFault(a) })
}

// sourceStep names the sources. working are those whose traces show no failure.
func (e *explainer) sourceStep(working []string) types.CheckStep {
	text := e.source.String()
	switch {
	case !e.failed():
		text = list(working)
	case len(working) > 0 && !e.connects():
		text += "; it works from " + list(working)
	}
	return step(types.StepSource, types.CheckOK, text, "")
}

// NoSource is the response for a service without a running task.
func NoSource(v View, service string) types.CheckResponse {
	var r report
	cause, remedy := v.whyNotReady(service)
	r.fail(types.StepSource, "no running task of "+service+" to try from"+cause, remedy)
	return r.response()
}

// whyNotReady returns the end of a sentence, which may be empty, and a remedy.
func (v *View) whyNotReady(service string) (cause, remedy string) {
	if v.WhyNotReady != nil {
		cause, remedy = v.WhyNotReady(service)
	}
	if cause != "" {
		cause = ": " + cause
	}
	return cause, cmp.Or(remedy, fmt.Sprintf(`On a manager, "ovnd service ps --no-trunc %s" shows why`, service))
}

// An explainer turns the trace of one source into steps.
type explainer struct {
	*Trace
	report
	view   View
	req    types.CheckRequest
	source *Source
}

func (e *explainer) explain(ctx context.Context) {
	switch {
	case e.Network != "":
		e.explainInside(ctx)
	case len(e.Attempts) > 0:
		e.explainOutside()
	default:
		e.explainUnknown()
	}
}

// explainInside explains a destination on one of the source's networks.
func (e *explainer) explainInside(ctx context.Context) {
	e.ok(types.StepNetwork, "both are on network "+e.Network)
	e.describeName()
	if len(e.Attempts) == 0 {
		e.failNotReady(e.Service)
		return
	}
	e.describeTasks()
	for _, next := range []func(){e.explainFaults, e.explainRules, e.explainPath, func() { e.explainPort(ctx) }} {
		if next(); e.failed() {
			return
		}
	}
}

func (e *explainer) describeName() {
	text := e.req.Host + " is " + list(texts(e.Addrs))
	switch {
	case len(e.Addrs) == 0:
		text = e.req.Host + " exists"
	case e.VIP != nil && e.isAddress():
		text = e.req.Host + " is the virtual address of service " + e.Service
	case e.VIP != nil:
		text += ", the virtual address of service " + e.Service
	case e.isAddress():
		return
	}
	if e.Ambiguity != "" {
		e.warn(types.StepName, text, e.Ambiguity)
		return
	}
	e.ok(types.StepName, text)
}

func (e *explainer) describeTasks() {
	if e.Attempts[0].Name == "" {
		return
	}
	names := make([]string, len(e.Attempts))
	for i, a := range e.Attempts {
		names[i] = a.String()
	}
	if e.Untried > 0 {
		e.warn(types.StepTasks, fmt.Sprintf("%s; %d more were not tried", list(names), e.Untried), "Name a task to try it")
		return
	}
	e.ok(types.StepTasks, list(names))
}

// failNotReady reports a name without a ready task. service is empty if it is not known yet.
func (e *explainer) failNotReady(service string) {
	if owner := e.serviceOfVacantSlot(); owner != "" {
		_, remedy := e.view.whyNotReady(owner) // the cause may be that of another slot
		e.fail(types.StepTasks, fmt.Sprintf("service %s has no task in the slot of %s", owner, e.req.Host), remedy)
		return
	}
	if service == "" {
		service = e.serviceBehindHost()
	}
	cause, remedy := e.view.whyNotReady(service)
	e.fail(types.StepTasks, "no ready task of "+service+cause, remedy)
}

// explainOutside explains a destination on none of the source's networks. One of its addresses is enough.
func (e *explainer) explainOutside() {
	best := slices.MinFunc(e.Attempts, func(a, b Attempt) int {
		order := []Outcome{Answered, Refused, Silent, Denied, Failed}
		return slices.Index(order, a.Outcome) - slices.Index(order, b.Outcome)
	})
	inSwarm := e.namesOfHost()
	switch {
	case len(inSwarm) > 0 && best.Outcome != Answered:
		e.explainUnknown()
		return
	case e.Internal && best.Outcome == Failed:
		e.failInternal()
		return
	case len(inSwarm) > 0:
		e.warn(types.StepName, fmt.Sprintf("%s leads to %s, and not to %s on %s", e.req.Host, best.Addr, inSwarm[0].owner(), networks(networksOf(inSwarm))), "")
	case !e.isAddress():
		e.ok(types.StepName, e.req.Host+" is "+list(texts(e.Addrs)))
	}
	e.explainUnlisted()
	if !e.failed() && (best.Outcome != Answered || len(best.Faults) > 0) {
		e.explainFaults()
	}
	if !e.failed() {
		e.explainOutsidePort(best)
	}
}

func (e *explainer) failInternal() {
	e.fail(types.StepNetwork, fmt.Sprintf("%s is not on %s, and --internal networks have no route to the outside", e.req.Host, networks(e.Networks)),
		"Add a network without --internal to "+e.sourceName())
}

// sourceName returns the name by which the user changes the source.
func (e *explainer) sourceName() string { return cmp.Or(e.source.Service, e.source.Name) }
