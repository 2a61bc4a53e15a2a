package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/diagnose/doctor"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// doctorFlags are the flags of `doctor`.
type doctorFlags struct {
	peers     []string
	advertise string
	mode      string
	asJSON    bool
}

// NewDoctorCommand returns `doctor`.
func NewDoctorCommand(c *cli.CLI) *cobra.Command {
	var f doctorFlags
	cmd := &cobra.Command{
		Use:   "doctor [OPTIONS]",
		Short: "Check whether this machine can run a node, and how to fix it",
		Long: `Check TUN devices, namespaces, ports, sockets, the clock, other overlay networks,
and the path MTU to other nodes. Unless a node runs, start a temporary one on
loopback. Each line has the result and, where there is a problem, the remedy.
The command needs no root and leaves nothing behind.

It checks the paths to the peers of the running node,
and to those of --peer. The exit code is 1 if a check fails, else 0.`,
		Example: `  ovnd doctor
  ovnd doctor --peer 192.0.2.11
  ovnd doctor --tun require --json`,
		Args:    cli.NoArgs,
		PreRunE: startup.NeedLocal(c),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runDoctor(cmd.Context(), c, f)
		},
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&f.peers, "peer", nil, "Check the path to this machine too (ADDR, or ADDR:PORT of a manager)")
	flags.StringVar(&f.advertise, "advertise-addr", "", "Address of the node (default that of the running node, or of the default route)")
	flags.StringVar(&f.mode, "tun", string(doctor.Auto), `Missing namespaces or TUN devices are a warning ("auto"), a failure ("require") or not checked ("never")`)
	flags.BoolVar(&f.asJSON, "json", false, "Print in JSON format")
	cli.CompleteValues(cmd, "tun", string(doctor.Auto), string(doctor.Require), string(doctor.Never))
	return cmd
}

func runDoctor(ctx context.Context, c *cli.CLI, f doctorFlags) error {
	cfg, err := f.config()
	if err != nil {
		return err
	}
	if cfg, err = describeNode(ctx, c, cfg); err != nil {
		return err
	}
	t, err := newTrial(c)
	if err != nil {
		return err
	}
	if own := t.address(); cfg.NodePID == 0 && !cfg.Addr.IsValid() && own.Addr().IsValid() {
		cfg.Addr, cfg.Control = own.Addr(), own.Port()
	}
	report := doctor.Examine(ctx, cfg)
	report = diagnose.NewDoctorReport(append(report.Findings, t.run(ctx, cfg, report)...))
	return startup.WriteReport(c, report, "node", f.asJSON)
}

// config reads the flags.
func (f *doctorFlags) config() (cfg doctor.Config, err error) {
	switch cfg.Mode = doctor.Mode(f.mode); cfg.Mode {
	case doctor.Auto, doctor.Require, doctor.Never:
	default:
		return cfg, fmt.Errorf(`--tun: %q is not "auto", "require" or "never"`, f.mode)
	}
	if f.advertise != "" {
		addr, err := parseNodeAddr("--advertise-addr", f.advertise)
		if err != nil {
			return cfg, err
		}
		cfg.Addr, cfg.Control = addr.Addr(), addr.Port()
	}
	for _, s := range f.peers {
		peer, err := parsePeer(s)
		if err != nil {
			return cfg, fmt.Errorf("--peer: %w", err)
		}
		cfg.Peers = append(cfg.Peers, peer)
	}
	// A build from a source tree without git history has no time.
	if _, _, at := buildinfo.Read(); at != "" {
		if cfg.Built, err = time.Parse(time.RFC3339, at); err != nil {
			return cfg, fmt.Errorf("time of this build: %w", err)
		}
	}
	return cfg, nil
}

// parsePeer reads an address, or address and port of a manager.
func parsePeer(s string) (p doctor.Peer, err error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		host = s
	} else if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return p, fmt.Errorf("%q: %q is not a port", s, port)
	} else {
		p.Control = uint16(number)
	}
	if p.Addr, err = netip.ParseAddr(host); err == nil {
		p.Addr = p.Addr.Unmap()
		return p, nil
	}
	addrs, err := net.DefaultResolver.LookupNetIP(context.Background(), "ip", host)
	if err != nil {
		return p, fmt.Errorf("%q: %w", s, err)
	}
	p.Name, p.Addr = host, addrs[0].Unmap()
	return p, nil
}

// describeNode adds the addresses and peers of the running node to cfg, if there is
// one.
func describeNode(ctx context.Context, c *cli.CLI, cfg doctor.Config) (doctor.Config, error) {
	paths, err := c.Paths()
	if err != nil {
		return cfg, err
	}
	cfg.StateDir = paths.StateDir
	host, err := c.APIHost()
	if err != nil {
		return cfg, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s, err := cli.Status(ctx, host)
	switch {
	case errors.Is(err, ovnd.ErrNoNode):
		return cfg, nil
	case err != nil:
		fmt.Fprintf(c.Err, "The running node does not answer, so its peers are not checked: %v\n", err)
		return cfg, nil
	}
	if s.Guest != nil { // it needs no ports and has no peers
		cfg.NodePID, cfg.Roaming = s.PID, true
		cfg.Health = startup.GuestFindings(context.WithoutCancel(ctx), s)
		return cfg, nil
	}
	return withNode(cfg, s), nil
}

func withNode(cfg doctor.Config, s types.Status) doctor.Config {
	cfg.NodePID, cfg.StateDir = s.PID, cmp.Or(s.StateDir, cfg.StateDir)
	if !cfg.Addr.IsValid() {
		cfg.Addr = s.Addresses.Advertise
	}
	cfg.Control = cmp.Or(cfg.Control, s.Addresses.Control.Port())
	cfg.Gossip, cfg.DataPath = s.Addresses.Gossip.Port(), s.Addresses.DataPath.Port()
	cfg.Health, cfg.Roaming = startup.HealthFindings(s.Warnings), s.Addresses.Roaming
	if s.TUN.NoContainers != "" || !s.TUN.Sandboxes && s.TUN.Mode == string(doctor.Auto) {
		cfg.Health = append(cfg.Health, diagnose.Finding{
			Check: "running node", Level: diagnose.Warn, Found: "has started without namespaces or TUN devices, and checks them only at its start",
			Remedy: `once "sandboxes" and "containers" are ok: ovnd down && ovnd up`,
		})
	}
	if cfg.Roaming {
		return cfg // it needs no port of a peer but the one that Health covers
	}
	for _, p := range s.Peers {
		if encap.IsNodeAddr(p.IP) {
			continue // it has no address to check
		}
		i := slices.IndexFunc(cfg.Peers, func(given doctor.Peer) bool { return given.Addr == p.IP })
		if i < 0 {
			i, cfg.Peers = len(cfg.Peers), append(cfg.Peers, doctor.Peer{Addr: p.IP})
		}
		cfg.Peers[i].Name, cfg.Peers[i].Node = cmp.Or(cfg.Peers[i].Name, p.Hostname, p.Name), true
		cfg.Peers[i].Device = p.Device && p.Hostname == ""
		cfg.Peers[i].Connected = p.Hostname != "" && s.Relay != nil
	}
	for _, m := range s.Managers {
		if at, err := netip.ParseAddrPort(m); err == nil && at.Addr() != s.Addresses.Advertise {
			cfg.Peers = addManager(cfg.Peers, at)
		}
	}
	return cfg
}

// addManager adds a manager's port to its peer, or appends a new peer.
func addManager(peers []doctor.Peer, at netip.AddrPort) []doctor.Peer {
	for i := range peers {
		if peers[i].Addr == at.Addr() {
			peers[i].Control = at.Port()
			return peers
		}
	}
	return append(peers, doctor.Peer{Addr: at.Addr(), Control: at.Port(), Node: true})
}
