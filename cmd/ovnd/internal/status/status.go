// Package status has the commands that tell whether a node and its paths work: status, health, check and ping.
package status

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	units "github.com/docker/go-units"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/dataplane/drops"
)

// NewCommand returns `status`.
func NewCommand(c *cli.CLI) *cobra.Command {
	var format string
	var asJSON bool
	var wait waitFlag
	cmd := &cobra.Command{
		Use:   "status [OPTIONS]",
		Short: "Show the node's peers, ports and packet counts, or a guest's services",
		Example: `  ovnd status
  ovnd status --format '{{json .Ledger}}'`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if asJSON {
				format = "json"
			}
			tmpl, err := cli.ParseFormat(format)
			if err != nil {
				return err
			}
			c.AcceptOldNode()
			s, err := wait.status(cmd.Context(), c)
			if err != nil {
				return err
			}
			if refusal := cli.CheckNodeVersion(s.Version); refusal != nil {
				c.Warn([]string{c.ForThisNode(refusal.Error())})
			}
			if format == "" {
				s.Warnings, s.Error = c.OwnWarnings(s.Warnings), c.ForThisNode(cli.InOwnName(s.Error))
			}
			switch out := cli.OutStream(c.Out); {
			case format == "" && out.IsTerminal():
				return printFitted(out, s, cli.TerminalWidth())
			case format == "":
				return printStatus(c.Out, s)
			}
			if err := tmpl.Execute(c.Out, s); err != nil {
				return fmt.Errorf("template parsing error: %w", err)
			}
			fmt.Fprintln(c.Out)
			return nil
		},
	}
	cmd.Flags().StringVarP(&format, "format", "f", "", cli.InspectFormatHelp)
	cmd.Flags().BoolVar(&asJSON, "json", false, "Print in JSON format")
	wait.add(cmd)
	return cmd
}

// printStatus prints the node, a table for each kind of port and peer, and the packet
// totals.
func printStatus(w io.Writer, s types.Status) error {
	tw := tabwriter.NewWriter(w, 0, 1, cli.ColumnGap, ' ', 0)
	printTables(tw, s)
	if err := tw.Flush(); err != nil {
		return err
	}
	printDrops(w, s)
	return nil
}

// printTables prints the node and the tables, with tabs between their columns.
func printTables(tw io.Writer, s types.Status) {
	if s.Guest != nil {
		printGuest(tw, s)
		printReachable(tw, s.Guest.Services)
		printPortStates(tw, slices.DeleteFunc(slices.Clone(s.Ports), func(p types.PortState) bool { return p.Network == "" }))
		printProxies(tw, s.Proxies)
		printSidecars(tw, s.Sidecars)
		return
	}
	printNode(tw, s)
	printNetworkStates(tw, s.Networks)
	printPeerStates(tw, s.Peers)
	printSessions(tw, s.Peers)
	printPortStates(tw, s.Ports)
	printServices(tw, s)
	printPublished(tw, s.Published)
	printProxies(tw, s.Proxies)
	printSidecars(tw, s.Sidecars)
}

func printNode(w io.Writer, s types.Status) {
	line := func(label string, value any) { fmt.Fprintf(w, "%s:\t%v\n", label, value) }
	line("Node", strings.TrimSpace(s.Hostname+" "+s.NodeID))
	state := s.State
	if s.Role != "" {
		state = s.Role + ", " + s.State
	}
	if s.Error != "" {
		state += ": " + cli.InOwnName(s.Error)
	}
	line("Swarm", state)
	line("Running", running(s))
	if l := s.Limits; l != nil {
		line("Uses", fmt.Sprintf("%d of %d open files, %s of %s memory", l.Descriptors, l.MaxDescriptors,
			units.BytesSize(float64(l.Memory)), units.BytesSize(float64(l.MaxMemory))))
	}
	line("State", s.StateDir)
	line("API", "unix://"+s.Addresses.API)
	if s.Addresses.Roaming {
		line("Address", s.Addresses.Advertise.String()+", behind NAT or a firewall")
	} else if s.Addresses.Advertise.IsValid() {
		line("Address", s.Addresses.Advertise)
	}
	if s.Addresses.MeshOnLoopback {
		line("Routing mesh", `only on loopback, unless the node starts with "ovnd up --publish-addr"`)
	}
	printPort(w, "Swarm port", s.Addresses.Control, "tcp")
	printPort(w, "Gossip port", s.Addresses.Gossip, "tcp+udp")
	printPort(w, "Data port", s.Addresses.DataPath, "udp")
	printPort(w, "DNS", s.Addresses.DNS, "tcp+udp")
	if s.UpstreamProxy != "" {
		line("Pulls via", s.UpstreamProxy)
	}
	if len(s.Managers) > 0 {
		line("Managers", strings.Join(s.Managers, ", "))
	}
	if s.Relay != nil && len(s.Relay.Via) > 0 {
		line("Relays", strings.Join(s.Relay.Via, ", "))
	}
	printSealing(w, s)
	printTUN(w, s.TUN)
	for _, f := range s.Faults {
		line("Fault", f)
	}
}

func printPort(w io.Writer, label string, at netip.AddrPort, protocols string) {
	if at.IsValid() {
		fmt.Fprintf(w, "%s:\t%s/%s\n", label, at, protocols)
	}
}

// printHeader begins a table, unless it has no rows.
func printHeader(w io.Writer, rows int, columns string) {
	if rows > 0 {
		fmt.Fprintln(w, "\n"+columns)
	}
}

func orDash(addr netip.Addr) string {
	if !addr.IsValid() {
		return "-"
	}
	return addr.String()
}

func running(s types.Status) string {
	return fmt.Sprintf("%s (pid %d, version %s)", cli.Seconds(float64(s.Uptime)), s.PID, s.Version)
}

func printNetworkStates(w io.Writer, networks []types.NetworkState) {
	printHeader(w, len(networks), "NETWORK\tID\tVXLAN ID\tMTU\tSUBNET\tENDPOINTS\tHERE\tPEERS\tDROPPED")
	for _, n := range networks {
		fmt.Fprintf(w, "%s\t%.12s\t%d\t%d\t%s\t%d\t%d\t%d\t%d\n", n.Name, n.ID, n.VNI, n.MTU,
			cli.Join(n.Subnets, ","), n.Endpoints, n.LocalEndpoints, n.Peers, drops.Total(n.Drops))
	}
}

func printPeerStates(w io.Writer, peers []types.PeerState) {
	printHeader(w, len(peers), "PEER\tADDRESS\tNETWORKS\tTRAFFIC\tPACKETS IN\tBYTES IN\tPACKETS OUT\tBYTES OUT")
	for _, p := range peers {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", cmp.Or(p.Hostname, p.Name), peerAddress(p), strings.Join(p.Networks, ","), cmp.Or(p.Packets, "-"), traffic(p.Traffic))
	}
}

// peerAddress returns a peer's address, or the path to it if NAT lies between.
func peerAddress(p types.PeerState) string {
	switch {
	case p.Path == "":
		return p.IP.String()
	case p.RoundTrip == 0:
		return p.Path
	}
	return fmt.Sprintf("%s, %.3g ms", p.Path, 1000*p.RoundTrip)
}

func printPortStates(w io.Writer, ports []types.PortState) {
	printHeader(w, len(ports), "PORT\tADDRESS\tNETWORK\tPACKETS IN\tBYTES IN\tPACKETS OUT\tBYTES OUT")
	for _, p := range ports {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Name, cli.Join(p.Addresses, ","), p.Network, traffic(p.Traffic))
	}
}

func printPublished(w io.Writer, ports []types.PublishedPort) {
	printHeader(w, len(ports), "PUBLISHED\tSERVICE\tSTATE")
	for len(ports) > 0 {
		p, count := ports[0], rangeLength(ports)
		numbers := fmt.Sprint(p.Port)
		if count > 1 {
			numbers += fmt.Sprint("-", ports[count-1].Port)
		}
		ports = ports[count:]
		state := "open at " + cli.Join(p.Addrs, ", ")
		if p.At != 0 {
			state = fmt.Sprintf("open as port %d at %s, until this node may open port %d (see ovnd doctor)", p.At, cli.Join(p.Addrs, ", "), p.Port)
		}
		if p.Error != "" {
			state = "not open: " + p.Error
		}
		fmt.Fprintf(w, "%s/%s\t%s\t%s\n", numbers, p.Protocol, p.Service, state)
	}
}

// rangeLength returns how many of the first ports share a row: those with consecutive numbers and the same state.
func rangeLength(ports []types.PublishedPort) (n int) {
	reason := func(p types.PublishedPort) string { return strings.ReplaceAll(p.Error, fmt.Sprint(p.Port), "") }
	first := ports[0]
	for n = 1; n < len(ports); n++ {
		p := ports[n]
		same := p.Protocol == first.Protocol && p.Service == first.Service && p.At == first.At && slices.Equal(p.Addrs, first.Addrs)
		if !same || int(p.Port) != int(first.Port)+n || reason(p) != reason(first) {
			break
		}
	}
	return n
}

func traffic(t types.Traffic) string {
	return fmt.Sprintf("%d\t%s\t%d\t%s", t.RxPackets, units.HumanSize(float64(t.RxBytes)), t.TxPackets, units.HumanSize(float64(t.TxBytes)))
}

// printDrops prints what follows the tables: packet totals, and the warnings at the end.
func printDrops(w io.Writer, s types.Status) {
	if s.Sealing != nil && len(s.Sealing.Refusals) > 0 {
		fmt.Fprintf(w, "\nRefused handshakes:\n%s", counts(s.Sealing.Refusals, drops.HandshakeHelp))
	}
	if s.Limits != nil && len(s.Limits.Refused) > 0 {
		fmt.Fprintf(w, "\nRefused for lack of descriptors or memory:\n%s", counts(s.Limits.Refused, nil))
	}
	if s.Limits != nil && s.Limits.Throttled > 0 {
		fmt.Fprintf(w, "\nThrottled by small buffers, to save memory: %s\n", units.BytesSize(float64(s.Limits.Throttled)))
	}
	if s.Guest != nil {
		printGuestTotals(w, s)
	} else {
		fmt.Fprintf(w, "\n%sPackets: %s\n", dropped(s.Drops), ledger(s.Ledger))
	}
	printRelay(w, s.Relay)
	if len(s.Warnings) > 0 {
		fmt.Fprintln(w)
		cli.PrintWarnings(w, s.Warnings)
	}
}

func dropped(byReason map[string]uint64) string {
	if len(byReason) == 0 {
		return "Dropped: none\n"
	}
	return "Dropped:\n" + counts(byReason, drops.PacketHelp)
}

// printRelay prints the packets that went over TLS, gossip included.
func printRelay(w io.Writer, r *types.RelayState) {
	if r == nil || r.Sent+r.Received+r.Forwarded+drops.Total(r.Drops) == 0 {
		return
	}
	fmt.Fprintf(w, "Relay: %d sent, %d received, %d forwarded, %d dropped\n%s", r.Sent, r.Received, r.Forwarded, drops.Total(r.Drops), counts(r.Drops, drops.RelayHelp))
}

// counts returns a line for each reason, most frequent first, and below it the cause and the remedy.
func counts(byReason map[string]uint64, help drops.HelpTable) string {
	mostFirst := func(a, b string) int {
		return cmp.Or(cmp.Compare(byReason[b], byReason[a]), cmp.Compare(a, b))
	}
	var list strings.Builder
	for _, reason := range slices.SortedFunc(maps.Keys(byReason), mostFirst) {
		fmt.Fprintf(&list, "%12d  %s\n", byReason[reason], reason)
		if e, ok := help.Lookup(reason); ok {
			fmt.Fprintf(&list, "%14sCause: %s.\n%14sRemedy: %s.\n", "", e.Cause, "", e.Remedy)
		}
	}
	return list.String()
}

// ledger returns the packet totals, and whether every packet is accounted for. Packets
// that are being forwarded at this moment are sent but not yet delivered.
func ledger(l types.Ledger) string {
	sums := fmt.Sprintf("%d sent, %d delivered, %d dropped", l.Sent, l.Delivered, l.Dropped)
	if missing := int64(l.Sent - l.Delivered - l.Dropped); missing != 0 {
		return sums + ", " + strconv.FormatInt(missing, 10) + " being forwarded"
	}
	return sums
}
