package status

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/proc/allowance"
)

// printTUN prints whether tasks have namespaces and TUN devices.
func printTUN(w io.Writer, t types.TUNState) {
	switch {
	case t.Sandboxes:
		fmt.Fprintln(w, "Tasks:\tin namespaces of their own")
	case t.Reason != "":
		fmt.Fprintf(w, "Programs:\twithout namespaces: %s\n", t.Reason)
	}
	switch {
	case t.NoContainers != "":
		fmt.Fprintf(w, "Containers:\tnone: %s\n", t.NoContainers)
	case t.SharedPIDs:
		fmt.Fprintf(w, "Containers:\twithout PID namespaces: %s\n", allowance.SharedPIDs)
	case t.Reason != "":
		fmt.Fprintln(w, "Containers:\tin namespaces of their own")
	}
}

func printProxies(w io.Writer, proxies []types.ProxyState) {
	printHeader(w, len(proxies), "PROXY\tLISTENS ON\tTARGET\tNETWORKS\tCONNECTIONS")
	for _, p := range proxies {
		target := cmp.Or(p.Target, p.PAC)
		if p.Protocol != "" {
			target += "/" + p.Protocol
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\n", p.Kind, p.Listen, target, strings.Join(p.Networks, ","), p.Connections)
	}
}

// printSidecars prints whether the applications beside the node get traffic.
func printSidecars(w io.Writer, sidecars []types.SidecarState) {
	printHeader(w, len(sidecars), "SIDECAR OF\tLISTENS ON\tSTATE")
	for _, s := range sidecars {
		state := "takes traffic"
		switch {
		case s.Error != "":
			state = s.Error
		case s.Task == "":
			state = fmt.Sprintf(`no task: create the service with "ovnd service create --sidecar --name %s" on a manager`, s.Service)
		case !s.Ready:
			state = "waiting for the application"
		}
		if s.Warning != "" {
			state += " (" + s.Warning + ")"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", s.Service, s.Listens, state)
	}
}

// printServices prints the connections that this node balances.
func printServices(w io.Writer, s types.Status) {
	printHeader(w, len(s.Services), "SERVICE\tNETWORK\tVIP\tWAY\tTASKS\tCONNECTIONS\tOPEN\tDIRECT\tFAILED TURNS")
	for _, v := range s.Services {
		var all types.BackendState
		for _, b := range v.Backends {
			all.Connections += b.Connections
			all.Active += b.Active
			all.Direct += b.Direct
			all.Failures += b.Failures
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\t%d\t%d\t%d\n",
			v.Name, v.Network, orDash(v.VIP), v.Way, len(v.Backends), all.Connections, all.Active, all.Direct, all.Failures)
	}
	if len(s.Services) > 0 && s.Flows.Full > 0 {
		fmt.Fprintf(w, "%d connections used the proxy because the table of direct flows was full (limit %d)\n", s.Flows.Full, s.Flows.Limit)
	}
}
