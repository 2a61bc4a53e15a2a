package status

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	units "github.com/docker/go-units"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// printGuest prints the lines of `status` about a guest itself.
func printGuest(w io.Writer, s types.Status) {
	g := s.Guest
	line := func(label string, value any) { fmt.Fprintf(w, "%s:\t%v\n", label, value) }
	line("Guest", strings.TrimSpace(s.Hostname+" "+s.NodeID))
	line("Invitation", g.Invitation)
	if cli.AccessEnded(s) {
		line("Access", strings.TrimPrefix(s.Error, "access has "))
	} else {
		line("Access", strings.TrimSpace(cmp.Or(cli.Until(g.ExpiresAt, time.Now()), "no end date")))
		line("Manager", cli.GuestConnection(s))
	}
	line("Networks", strings.Join(g.Networks, ", "))
	if len(g.Allow) > 0 {
		line("May reach", strings.Join(g.Allow, ", "))
	}
	if len(g.Replace) > 0 {
		line("May replace", strings.Join(g.Replace, ", "))
	}
	line("Running", running(s))
	line("State", s.StateDir)
	printPort(w, "DNS", s.Addresses.DNS, "tcp+udp")
	if !s.TUN.Sandboxes && s.TUN.Reason != "" {
		line("Programs", "via a proxy: "+s.TUN.Reason)
	}
}

// printReachable prints the services that a guest can reach.
func printReachable(w io.Writer, services []types.ReachableService) {
	printHeader(w, len(services), "SERVICE\tALIASES\tNETWORK\tVIP\tPORTS\tTASKS")
	for _, v := range services {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\n", v.Name, cmp.Or(strings.Join(v.Aliases, ","), "-"), v.Network, orDash(v.VIP),
			cmp.Or(strings.Join(v.Ports, ","), "-"), v.Tasks)
	}
}

// printGuestTotals prints the traffic between a guest and its managers, and the dropped packets.
func printGuestTotals(w io.Writer, s types.Status) {
	link := s.Guest.Link
	drops := map[string]uint64{}
	for _, byReason := range []map[string]uint64{s.Drops, link.Drops} {
		for reason, n := range byReason {
			drops[reason] += n
		}
	}
	fmt.Fprintf(w, "\n%sPackets: %d sent (%s), %d received (%s)\n", dropped(drops),
		link.TxPackets, units.HumanSize(float64(link.TxBytes)), link.RxPackets, units.HumanSize(float64(link.RxBytes)))
}
