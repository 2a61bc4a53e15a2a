package lifecycle

import (
	"cmp"
	"fmt"
	"net/netip"
	"path/filepath"
	"strconv"
	"time"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/node"
)

// upFlags are the flags of `up`.
type upFlags struct {
	startup.Flags
	imageDir                    string
	restore                     restoreFlags
	advertise, listen, dataPath string
	dataPathPort                uint16
	availability, founder       string
	pools                       []string
	poolMask                    uint32
	labels                      opts.ListOpts
	metrics                     string
	noPortMapping, private      bool
	noRemoteAccess, sharedPIDs  bool
	workers                     string
	noFlowLog, noIPv6           bool
	flowRetention               string
	seal                        string
	hostLoopback, noRelay       bool
	tun                         string
	publish                     []string
	images                      string
	mirrors, insecure           []string
	resources                   []string
	test                        model.TestRun
}

func (f *upFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	f.Add(flags, "Join the swarm of the manager at HOST:PORT with this token, or as a guest with this invitation")
	f.restore.add(flags)
	addAddressFlags(flags, &f.advertise, &f.listen, &f.dataPath)
	flags.Uint16Var(&f.dataPathPort, "data-path-port", 0, "UDP port of the data path, for a new swarm (1024 - 49151, default 4789)")
	addPoolFlags(flags, &f.pools, &f.poolMask)
	flags.StringVar(&f.availability, "availability", "active", `Availability of the node ("active", "pause", "drain")`)
	flags.StringVar(&f.founder, startup.FounderFlag, "", "For replicas with the same options: the host `name` of the one that starts the swarm while --join-token-file does not exist; the others wait for that file")
	flags.Var(&f.labels, "label", "Set metadata on the node, as engine.labels")
	flags.StringVar(&f.metrics, "metrics", "", "Serve metrics for Prometheus at a PORT of 127.0.0.1, or at another loopback ADDR[:PORT] (default port 9323)")
	flags.BoolVar(&f.hostLoopback, "host-loopback", false, "Let tasks reach this machine's 127.0.0.1, at the address of their gateway")
	addIPv6Flags(flags, &f.noIPv6)
	flags.BoolVar(&f.noPortMapping, "no-port-mapping", false, "Do not ask the router to map a port to this node (PCP, NAT-PMP, UPnP)")
	flags.StringVar(&f.seal, "seal", "", `Seal (encrypt) the packets of plain networks to other nodes unless both addresses are private ("public", the default), always ("all"), or only through NAT ("none")`)
	flags.BoolVar(&f.noRelay, "no-relay", false, "Do not forward packets between nodes behind NAT that do not reach each other")
	flags.BoolVar(&f.noRemoteAccess, "no-remote-access", false, "Refuse exec, kill, logs, faults, backups and all other calls from managers on other nodes")
	flags.StringVar(&f.workers, "workers", "", "The `number` of threads that forward packets (default by CPUs and memory)")
	flags.BoolVar(&f.noFlowLog, "no-flow-log", false, `Do not log who talks to whom (see "ovnd flows")`)
	flags.StringVar(&f.flowRetention, "flow-retention", "", "How long the flow log is kept, such as 12h or 90d (default 30d)")
	flags.StringSliceVar(&f.publish, "publish-addr", nil, "Address of this machine on which published ports listen; repeat for more (default all addresses)")
	flags.StringVar(&f.tun, "tun", node.TUNAuto, `If namespaces or TUN devices are missing, run tasks as ordinary processes ("auto") or refuse to start ("require"); "never" always runs ordinary processes`)
	flags.BoolVar(&f.sharedPIDs, "shared-pids", false, "If parts of /proc are masked, as in a pod, run containers without PID namespaces; they then see the processes around the node")
	flags.StringVar(&f.imageDir, "image-dir", "", "Directory on a local disk for container images and the files of containers, if the state directory is on NFS (default the state directory)")
	flags.StringVar(&f.images, "images", node.ImagesFirst, `Meaning of a name that both a registry's image and a program of this machine have: the image ("images-first") or the program ("programs-first"); for managers`)
	flags.StringSliceVar(&f.mirrors, "registry-mirror", nil, "Registry to ask for Docker Hub's images first; repeat for more")
	flags.StringSliceVar(&f.insecure, "insecure-registry", nil, "Registry that the node may use without TLS: HOST[:PORT] or an address range; repeat for more (loopback addresses are always allowed)")
	flags.StringSliceVar(&f.resources, "node-generic-resource", nil, "Resource that services can reserve: NAME=COUNT, or NAME=ID for each one; repeat for more")
	flags.StringVar(&f.test.ImageCache, startup.TestCacheFlag, "", `Image cache of a node of "ovnd test"`)
	flags.Uint16Var(&f.test.GossipPort, "test-gossip-port", 0, `Gossip port of a node of "ovnd test"`)
	flags.BoolVar(&f.test.PodNetwork, "test-pod-network", false, `Leave the command of "ovnd test" in the network of a pod`)
	flags.Func("test-egress", `The --egress of "ovnd test"`, func(list string) error {
		f.test.Egress = &list
		return nil
	})
	flags.BoolVar(&f.private, startup.PrivateFlag, false, `Listen on loopback alone, as the node that "ovnd compose" starts`)
	for _, name := range []string{startup.PrivateFlag, startup.TestCacheFlag, "test-gossip-port", "test-pod-network", "test-egress"} {
		flags.Lookup(name).Hidden = true
	}
	cli.CompleteValues(cmd, "availability", "active", "pause", "drain")
	cli.CompleteValues(cmd, "images", node.ImagesFirst, node.ProgramsFirst)
	cli.CompleteValues(cmd, "seal", "public", "all", "none")
	cli.CompleteValues(cmd, "tun", node.TUNAuto, node.TUNRequire, node.TUNNever)
}

func (f *upFlags) config(u *upCall) (cfg node.Config, err error) {
	cfg = node.Config{
		JoinToken:      u.Token,
		JoinAddr:       u.Manager,
		Ephemeral:      f.Ephemeral,
		Hostname:       f.Hostname,
		DataPathPort:   f.dataPathPort,
		Availability:   swarm.NodeAvailability(f.availability),
		SubnetSize:     f.poolMask,
		HostLoopback:   f.hostLoopback,
		NoIPv6:         f.noIPv6,
		Seal:           f.seal,
		NoRelay:        f.noRelay,
		NoRemoteAccess: f.noRemoteAccess,
		NoFlowLog:      f.noFlowLog,
		NoPortMapping:  f.noPortMapping,
		TUN:            f.tun,
		SharedPIDs:     f.consentToSharedPIDs(u),
		Images:         f.images,
		ProxyNetworks:  f.ProxyNetworks,
		Resources:      f.resources,
		Services:       u.Services,
		Sidecar:        u.Sidecar,
		Test:           f.test,
		Log:            u.Log,
	}
	if _, err = directory.ParseSealMode(f.seal); err != nil {
		return cfg, fmt.Errorf("--seal %w", err)
	}
	if cfg.FlowRetention, err = parseRetention(f.flowRetention); err != nil {
		return cfg, err
	}
	if cfg.Workers, err = strconv.Atoi(cmp.Or(f.workers, "0")); err != nil || cfg.Workers < 0 || cfg.Workers > 16 {
		return cfg, fmt.Errorf("--workers %s: want 1 to 16, or 0 to let the node choose", f.workers)
	}
	if cfg.ProxyAddr, err = f.ProxyAddr(); err != nil {
		return cfg, err
	}
	if labels := f.labels.GetSlice(); len(labels) > 0 {
		cfg.Labels = opts.ConvertKVStringsToMap(labels)
	}
	if cfg.StateDir, err = chosenStateDir(u.CLI); err != nil {
		return cfg, err
	}
	if f.imageDir != "" {
		if cfg.ImageDir, err = filepath.Abs(f.imageDir); err != nil {
			return cfg, fmt.Errorf("--image-dir: %w", err)
		}
	}
	if cfg.DefaultAddrPool, err = parsePools(f.pools); err != nil {
		return cfg, err
	}
	if cfg.Registries, err = image.ParseRegistries(f.mirrors, f.insecure); err != nil {
		return cfg, err
	}
	for _, s := range f.publish {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return cfg, fmt.Errorf("--publish-addr: %q is not an IP address", s)
		}
		cfg.PublishAddrs = append(cfg.PublishAddrs, addr)
	}
	resolved := *f // the options are remembered as the user has given them
	wasInterface := resolved.replaceInterfaces(u.Paths)
	err = resolved.addresses(&cfg)
	cfg.AdvertiseInterface = cfg.AdvertiseInterface || wasInterface
	return cfg, err
}

// consentToSharedPIDs returns the meaning of --shared-pids. A node needs no flag for the containers that its own user
// starts with `ovnd test` or `ovnd compose`. The tasks of a lasting swarm come from other people.
func (f *upFlags) consentToSharedPIDs(u *upCall) allowance.Consent {
	isDefault := !u.Flags.Changed("shared-pids")
	switch {
	case f.sharedPIDs, isDefault && f.test.Active():
		return allowance.ForAll
	case isDefault && f.private:
		return allowance.ForOwn
	}
	return allowance.ForNone
}

// parseRetention returns 0 for an empty text.
func parseRetention(text string) (time.Duration, error) {
	d, ok := cli.ParseDuration(text)
	tooShort := text != "" && d < time.Hour
	if !ok || tooShort {
		return 0, fmt.Errorf("--flow-retention: %q: want an hour or more, such as 12h or 90d; --no-flow-log switches the log off", text)
	}
	return d, nil
}

func (f *upFlags) addresses(cfg *node.Config) (err error) {
	if name, port, ok := node.SplitHostName(f.advertise); ok {
		cfg.AdvertiseName, cfg.AdvertiseAddr = name, netip.AddrPortFrom(netip.Addr{}, port)
	} else if f.advertise != "" {
		if cfg.AdvertiseAddr, err = parseNodeAddr("--advertise-addr", f.advertise); err != nil {
			return err
		}
		cfg.AdvertiseInterface = !node.IsAddress(f.advertise)
	}
	if f.listen != "" {
		if cfg.ListenAddr, err = parseNodeAddr("--listen-addr", f.listen); err != nil {
			return err
		}
	}
	if f.dataPath != "" {
		addr, err := parseNodeAddr("--data-path-addr", f.dataPath)
		if err != nil {
			return err
		}
		if addr.Port() != 0 {
			return fmt.Errorf("--data-path-addr: %q has a port: --data-path-port sets it", f.dataPath)
		}
		cfg.DataPathAddr = addr.Addr()
	}
	if cfg.MetricsAddr, err = metricsAddr(f.metrics); err != nil {
		return err
	}
	if f.DNS != "" {
		addr, err := parseNodeAddr("--dns", f.DNS)
		if err != nil {
			return err
		}
		cfg.DNSAddr = startup.WithDNSPort(addr)
	}
	return nil
}
