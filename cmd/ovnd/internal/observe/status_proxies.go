package observe

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/ovnd/ovnd/api/types"
)

// printTUN prints whether tasks have namespaces and TUN devices.
func printTUN(w io.Writer, t types.TUNState) {
	switch {
	case t.Sandboxes:
		fmt.Fprintln(w, "Tasks:\tin namespaces of their own")
	case t.Reason != "":
		fmt.Fprintf(w, "Programs:\twithout namespaces: %s\n", t.Reason)
		if t.NoContainers == "" {
			fmt.Fprintln(w, "Containers:\tin namespaces of their own")
		} else {
			fmt.Fprintf(w, "Containers:\tnone: %s\n", t.NoContainers)
		}
	}
}

func printProxies(w io.Writer, proxies []types.ProxyState) {
	if len(proxies) == 0 {
		return
	}
	fmt.Fprintln(w, "\nPROXY\tLISTENS ON\tTARGET\tNETWORKS\tCONNECTIONS")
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
	if len(sidecars) == 0 {
		return
	}
	fmt.Fprintln(w, "\nSIDECAR OF\tLISTENS ON\tSTATE")
	for _, s := range sidecars {
		state := "takes traffic"
		switch {
		case s.Task == "":
			state = fmt.Sprintf(`no task: create the service with "ovnd service create --sidecar --name %s" on a manager`, s.Service)
		case !s.Ready:
			state = "waiting for the application"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", s.Service, s.Listens, state)
	}
}
