package startup

import (
	"errors"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// Options of `up` that other code looks up by name.
const (
	FounderFlag = "founder" // names the node that may start the swarm which the others join
	NoIPv6Flag  = "no-ipv6"
)

// A Trait says how `up` treats an option. It is an annotation of the option's flag.
type Trait string

// The traits of options.
const (
	// Remembered options are stored in the state directory for the next start.
	Remembered Trait = "remembered"
	// MembersOnly options have no meaning for a guest.
	MembersOnly Trait = "members-only"
	// ForTests options reach the nodes of `ovnd test` from the environment and the configuration file. The other options
	// are meant for the user's own node, and would make a test's node listen or join elsewhere.
	ForTests Trait = "for-tests"
)

// Has reports whether a flag of `up` has the trait. flag may be nil.
func (t Trait) Has(flag *pflag.Flag) bool { return flag != nil && flag.Annotations[string(t)] != nil }

// Of returns the names of the flags that have the trait, in alphabetical order.
func (t Trait) Of(flags *pflag.FlagSet) (names []string) {
	flags.VisitAll(func(f *pflag.Flag) {
		if t.Has(f) {
			names = append(names, f.Name)
		}
	})
	return slices.Sorted(slices.Values(names))
}

// Declare adds a flag with traits. define is the method of flags for the value's type.
func Declare[T any](flags *pflag.FlagSet, define func(*T, string, T, string), value *T, name string, byDefault T, usage string, traits ...Trait) {
	define(value, name, byDefault, usage)
	annotate(flags, name, traits...)
}

func annotate(flags *pflag.FlagSet, name string, traits ...Trait) {
	for _, t := range traits {
		_ = flags.SetAnnotation(name, string(t), []string{"true"}) // the flag exists
	}
}

// NodeFlags are the options of `up` that need the full program on Linux. They are declared in this package because the
// small program has to know their names: it skips them in the environment and the configuration file.
type NodeFlags struct {
	Advertise, Listen, DataPath string
	DataPathPort                uint16
	Pools                       []string
	PoolMask                    uint32
	Availability, Founder       string
	Resources                   []string
	Seal, FlowRetention, Images string
	NoPortMapping, NoRelay      bool
	NoRemoteAccess, NoFlowLog   bool
	HostLoopback, NoIPv6        bool
	SharedPIDs                  bool
	Metrics, Workers, TUN       string
	ImageDir                    string
	Publish, Mirrors, Insecure  []string
}

// Add declares the options. Each one is also a variable and a key of the configuration file, without further code.
// labels receives --label. Its type is from Docker's CLI, which the small program does not link.
func (f *NodeFlags) Add(cmd *cobra.Command, labels pflag.Value) {
	s := cmd.Flags()
	Declare(s, s.StringVar, &f.Advertise, "advertise-addr", "", `Advertised address (format: "<ip|interface|name>[:port]")`, MembersOnly)
	Declare(s, s.StringVar, &f.Listen, "listen-addr", "", `Listen address (format: "<ip|interface>[:port]") (default the advertised address)`, MembersOnly)
	Declare(s, s.StringVar, &f.DataPath, "data-path-addr", "", `Address or interface to use for data path traffic (format: "<ip|interface>")`, MembersOnly)
	Declare(s, s.Uint16Var, &f.DataPathPort, "data-path-port", 0, "UDP port of the data path, for a new swarm (1024 - 49151, default 4789)", MembersOnly)
	Declare(s, s.StringSliceVar, &f.Pools, "default-addr-pool", nil, "default address pool in CIDR format", MembersOnly, ForTests)
	Declare(s, s.Uint32Var, &f.PoolMask, "default-addr-pool-mask-length", 24, "default address pool subnet mask length", MembersOnly, ForTests)
	Declare(s, s.StringVar, &f.Availability, "availability", "active", `Availability of the node ("active", "pause", "drain")`, MembersOnly)
	Declare(s, s.StringVar, &f.Founder, FounderFlag, "", "For replicas with the same options: the host `name` of the replica that starts the swarm if --join-token-file does not exist; the others wait for that file", MembersOnly)
	Declare(s, s.StringSliceVar, &f.Resources, "node-generic-resource", nil, "Resource that services can reserve: NAME=COUNT, or NAME=ID for each one; repeat for more", MembersOnly)
	s.Var(labels, "label", "Set metadata on the node, as engine.labels")
	annotate(s, "label", MembersOnly)

	Declare(s, s.StringVar, &f.Seal, "seal", "", `Seal (encrypt) the packets of plain networks to other nodes unless both addresses are private ("public", the default), always ("all"), or only through NAT ("none")`, MembersOnly, Remembered)
	Declare(s, s.BoolVar, &f.NoPortMapping, "no-port-mapping", false, "Do not ask the router to map a port to this node (PCP, NAT-PMP, UPnP)", MembersOnly, Remembered)
	Declare(s, s.BoolVar, &f.NoRelay, "no-relay", false, "Do not forward packets between nodes behind NAT that do not reach each other", MembersOnly, Remembered)
	Declare(s, s.BoolVar, &f.NoRemoteAccess, "no-remote-access", false, "Refuse exec, kill, logs, faults, backups and all other calls from managers on other nodes", MembersOnly, Remembered)
	Declare(s, s.BoolVar, &f.NoFlowLog, "no-flow-log", false, `Do not log who talks to whom (see "ovnd flows")`, MembersOnly, Remembered)
	Declare(s, s.StringVar, &f.FlowRetention, "flow-retention", "", "How long the flow log is kept, such as 12h or 90d (default 30d)", MembersOnly, Remembered)
	Declare(s, s.StringVar, &f.Metrics, "metrics", "", "Serve metrics for Prometheus at a PORT of 127.0.0.1, or at another loopback ADDR[:PORT] (default port 9323)", Remembered)
	Declare(s, s.StringVar, &f.Workers, "workers", "", "The `number` of threads that forward packets (default by CPUs and memory)", Remembered)
	Declare(s, s.StringSliceVar, &f.Publish, "publish-addr", nil, "Address of this machine on which published ports listen; repeat for more (default all addresses, but loopback for the routing mesh of a worker behind NAT)", Remembered)
	Declare(s, s.BoolVar, &f.HostLoopback, "host-loopback", false, "Let tasks reach this machine's 127.0.0.1, at the address of their gateway", Remembered, ForTests)
	AddIPv6Flags(s, &f.NoIPv6)

	Declare(s, s.StringVar, &f.TUN, "tun", "auto", `If namespaces or TUN devices are missing, run tasks as ordinary processes ("auto") or refuse to start ("require"); "never" always runs ordinary processes`, ForTests)
	Declare(s, s.BoolVar, &f.SharedPIDs, "shared-pids", false, "If parts of /proc are masked, as in a pod, run containers without PID namespaces; they then see the processes around the node", Remembered, ForTests)
	Declare(s, s.StringVar, &f.ImageDir, "image-dir", "", "Directory on a local disk for container images and the files of containers, if the state directory is on NFS (default the state directory)", Remembered)
	Declare(s, s.StringVar, &f.Images, "images", "images-first", `On a manager: if a name is both an image and a program of this machine, run the image ("images-first") or the program ("programs-first")`, MembersOnly, ForTests)
	Declare(s, s.StringSliceVar, &f.Mirrors, "registry-mirror", nil, "Registry to ask for Docker Hub's images first; repeat for more", Remembered, ForTests)
	Declare(s, s.StringSliceVar, &f.Insecure, "insecure-registry", nil, "Registry that the node may use without TLS: HOST[:PORT] or an address range; repeat for more (loopback addresses are always allowed)", Remembered, ForTests)

	cli.CompleteValues(cmd, "availability", "active", "pause", "drain")
	cli.CompleteValues(cmd, "images", "images-first", "programs-first")
	cli.CompleteValues(cmd, "seal", "public", "all", "none")
	cli.CompleteValues(cmd, "tun", "auto", "require", "never")
}

// AddIPv6Flags adds --no-ipv6, and --ipv6, which sets it to the opposite. The last one on a command line wins.
func AddIPv6Flags(s *pflag.FlagSet, off *bool) {
	Declare(s, s.BoolVar, off, NoIPv6Flag, false, "Give tasks no IPv6 address for outbound traffic, even if this machine has IPv6", Remembered, ForTests)
	s.BoolFunc("ipv6", "Give tasks IPv6 for outbound traffic if this machine has IPv6 (the default, except on a node from version 0.5 or earlier; env OVND_NO_IPV6=false)", func(value string) error {
		on, err := strconv.ParseBool(value)
		if err != nil {
			return errors.New("want true or false")
		}
		return s.Set(NoIPv6Flag, strconv.FormatBool(!on))
	})
}

// skippedOptions returns a placeholder for each option of [NodeFlags], if flags lacks these options. A placeholder
// accepts any value.
func skippedOptions(flags *pflag.FlagSet) []*pflag.Flag {
	if flags.Lookup(FounderFlag) != nil {
		return nil // the full program
	}
	node, skipped := new(cobra.Command), pflag.NewFlagSet("", pflag.ContinueOnError)
	new(NodeFlags).Add(node, flags.Lookup("hostname").Value) // nothing sets these flags, so any value will do
	for _, f := range options(node.Flags()) {
		skipped.StringArray(f.Name, nil, "")
	}
	return options(skipped)
}
