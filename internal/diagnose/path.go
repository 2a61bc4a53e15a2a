package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// noAnswer is the error of a ping that timed out.
const noAnswer = "no answer"

func (e *explainer) attemptsAndVIP() []Attempt {
	if e.VIP == nil {
		return e.Attempts
	}
	return append(slices.Clone(e.Attempts), *e.VIP)
}

// unreachable reports whether neither the connection nor a ping got an answer from another node.
func (e *explainer) unreachable(a Attempt) bool {
	switch {
	case a.Local:
		return false
	case a.Outcome == Silent && a.Ping != nil && a.Ping.Error == noAnswer:
		return true
	case a.Outcome == Silent && e.req.Protocol == "udp":
		return false
	}
	unanswered := a.Outcome == Silent || a.Outcome == Failed
	noPong := a.Ping == nil || a.Ping.RoundTrip == 0
	return unanswered && noPong
}

func (e *explainer) explainPath() {
	if i := slices.IndexFunc(e.Attempts, e.unreachable); i >= 0 {
		cause, remedy := e.whyUnreachable(e.Attempts[i])
		e.fail(types.StepPath, cause+e.othersWork(), remedy)
		return
	}
	var paths []string
	for _, a := range e.Attempts {
		switch {
		case a.Local:
			paths = append(paths, "within the node")
		case a.Ping != nil && a.Ping.RoundTrip > 0:
			paths = append(paths, describePath(a))
		}
	}
	slices.Sort(paths)
	e.ok(types.StepPath, cmp.Or(strings.Join(firstOf(slices.Compact(paths)), "; "), "packets pass"))
}

// describePath describes the path of an attempt whose ping was answered.
func describePath(a Attempt) string {
	p := a.Ping
	parts := []string{p.Path, time.Duration(p.RoundTrip * float64(time.Second)).Round(time.Microsecond).String(), fmt.Sprint("MTU ", p.PathMTU)}
	if p.Session != "" {
		parts = append(parts, types.PacketsSealed)
	}
	text := strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ", ")
	if a.Node == "" {
		return text
	}
	return "to node " + a.Node + ": " + text
}

func (e *explainer) whyUnreachable(a Attempt) (cause, remedy string) {
	var ping types.PingEndpoint
	if a.Ping != nil {
		ping = *a.Ping
	}
	cause = fmt.Sprintf("%s does not answer", a)
	if a.Outcome == Failed {
		cause = fmt.Sprintf("%s cannot be reached (%s)", a, a.Detail)
	}
	noSession, sealingFails := strings.CutPrefix(ping.Session, "none: ")
	switch {
	case len(a.Devices) > 0:
		return cause + ": no task on network " + e.Network + " has this address, and no host answers behind the VXLAN device " + list(a.Devices),
			"Check that the host runs. " + directory.DeviceRemedy
	case a.Name == "":
		return cause + ": no task or container on network " + e.Network + " has this address", "Addresses change when tasks restart: use a name"
	case e.view.NodeDown != nil && e.view.NodeDown(a.Name):
		return cause + ": the node is down", `Start it with "ovnd up". The swarm replaces its tasks meanwhile`
	case a.Node == "":
		return cause + pathNote(ping), `See "ovnd status" here, and "ovnd check" on a manager`
	case sealingFails:
		return cause + ": there is no session with the node: " + noSession, `See "ovnd status" on both nodes`
	case ping.Path != "":
		return cause + pathNote(ping), `Check that the node runs, and that both nodes reach a manager: "ovnd doctor"`
	}
	return cause + ": packets do not pass between the nodes",
		fmt.Sprintf(`Check that the node runs, and that firewalls allow the data port, by default UDP 4789, both ways: "ovnd doctor --peer %s"`, cmp.Or(addrText(ping.IP), a.Node))
}

func pathNote(ping types.PingEndpoint) string {
	if ping.Path == "" {
		return ""
	}
	return " (path: " + ping.Path + ")"
}

// othersWork returns the end of a sentence about a failure, if other tasks have accepted the connection.
func (e *explainer) othersWork() string {
	working := 0
	for _, a := range e.Attempts {
		if a.Outcome == Answered {
			working++
		}
	}
	if working == 0 {
		return ""
	}
	return fmt.Sprintf("; it works with %d of %d tasks", working, len(e.Attempts))
}
