package bench

import (
	"cmp"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench/report"
)

// Names of the subjects.
const (
	Veth        = "veth"
	Kernel      = "kernel"
	PassThrough = "pass-through"
	WireGuard   = "wireguard"
	Slirp4netns = "slirp4netns"
	Pasta       = "pasta"
	Nebula      = "nebula"
	Ovnd        = "ovnd"
	OvndChaCha  = "ovnd-chacha20-poly1305"
	OvndAES     = "ovnd-aes-256-gcm"
	OvndLocal   = "ovnd-local"
	// Ovnd with rules for the sink: one, and 10 for each of 1,000 services.
	OvndRules     = "ovnd-rules"
	OvndManyRules = "ovnd-rules-many"
	// The same as Ovnd, which has the flow log as every node does, and Ovnd without it.
	OvndFlows   = "ovnd-flows"
	ovndNoFlows = "ovnd-no-flows"
	// Ovnd with the Ethernet devices of containers instead of TUN.
	ovndEthernet = "ovnd-ethernet"
	// Between nodes that NAT separates, sealed with AES-256-GCM: directly, and via a relay.
	OvndNAT      = "ovnd-nat"
	OvndRelay    = "ovnd-relay"
	OvndTCPRelay = "ovnd-relay-tcp" // where no UDP passes
	OvndVIP      = "ovnd-vip"
	OvndVIPVia   = "ovnd-vip-proxy"
	OvndEgress   = "ovnd-egress"
	OvndProxy    = "ovnd-proxy"
	OvndPort     = "ovnd-port"
	// A published port, to a sandbox of the same machine.
	OvndPublished = "ovnd-published"
	RootlessKit   = "rootlesskit"
	// The same two with a node on each host.
	OvndFarProxy = "ovnd-proxy-far"
	OvndFarPort  = "ovnd-port-far"
	// A published port, to a task of the other node.
	OvndFarPublished = "ovnd-published-far"
	// From a guest to a task of its manager: with a TUN device, by a forwarded port, and with package ovnet.
	OvndGuest   = "ovnd-guest"
	OvndForward = "ovnd-forward"
	Ovnet       = "ovnet"
	// A program with wireguard-go's tun/netstack, to wireguard-go with a TUN device.
	WireGuardStack = "wireguard-netstack"
)

// OvndEgress over IPv6, and with a list of allowed hosts.
const (
	ovndEgress6    = "ovnd-egress-ipv6"
	ovndEgressList = "ovnd-egress-list"
)

// The kernel's VXLAN without root: in a namespace behind a program in user space.
const (
	pastaVXLAN = "vxlan-pasta"
	slirpVXLAN = "vxlan-slirp4netns"
)

// With the members of a multicast group on the second host.
const (
	kernelBridge  = "kernel-bridge"
	ovndMulticast = "ovnd-multicast"
)

// A subjectSpec describes a subject that can be measured.
type subjectSpec struct {
	name, title string
	kind        string // report.KindOvnd etc.
	sealed      bool
	programs    []string // that have to be installed
	build       func(*plane) error
}

// subjects are all subjects, baselines first.
var subjects = []subjectSpec{
	{Veth, "bare veth", report.KindKernel, false, nil, (*plane).buildVeth},
	{Kernel, "kernel VXLAN", report.KindKernel, false, nil, (*plane).buildKernel},
	{kernelBridge, "kernel VXLAN with a bridge", report.KindKernel, false, nil, (*plane).buildKernelBridge},
	{PassThrough, "system calls alone", report.KindPeer, false, nil, (*plane).buildPassThrough},
	{pastaVXLAN, "VXLAN behind pasta", report.KindPeer, false, []string{"pasta"}, (*plane).buildPastaVXLAN},
	{slirpVXLAN, "VXLAN behind slirp4netns", report.KindPeer, false, []string{"rootlesskit", "slirp4netns"}, (*plane).buildSlirpVXLAN},
	{WireGuard, "wireguard-go", report.KindPeer, true, nil, (*plane).buildWireGuard},
	{WireGuardStack, "wireguard-go, tun/netstack", report.KindPeer, true, nil, (*plane).buildWireGuardStack},
	{Nebula, "Nebula", report.KindPeer, true, []string{"nebula"}, (*plane).buildNebula},
	{Slirp4netns, "slirp4netns", report.KindPeer, false, []string{"slirp4netns"}, (*plane).buildSlirp},
	{Pasta, "pasta", report.KindPeer, false, []string{"pasta"}, (*plane).buildPasta},
	{"pasta-small-buffer", "pasta, small send buffer", report.KindPeer, false, []string{"pasta"}, (*plane).buildPastaSmallBuffer},
	{RootlessKit, "rootlesskit, published port", report.KindPeer, false, []string{"rootlesskit", "slirp4netns"}, (*plane).buildRootlessKit},
	{Ovnd, "ovnd, plain", report.KindOvnd, false, nil, (*plane).buildOvnd},
	{ovndEthernet, "ovnd, Ethernet", report.KindOvnd, false, nil, (*plane).buildEthernet},
	{OvndRules, "ovnd, one rule", report.KindOvnd, false, nil, (*plane).buildRules},
	{OvndManyRules, "ovnd, 10,000 rules", report.KindOvnd, false, nil, (*plane).buildManyRules},
	{OvndFlows, "ovnd, flow log", report.KindOvnd, false, nil, (*plane).buildOvnd},
	{ovndNoFlows, "ovnd, no flow log", report.KindOvnd, false, nil, (*plane).buildNoFlows},
	{ovndMulticast, "ovnd, with multicast", report.KindOvnd, false, nil, (*plane).buildMulticast},
	{OvndChaCha, "ovnd, ChaCha20-Poly1305", report.KindOvnd, true, nil, (*plane).buildChaCha},
	{OvndAES, "ovnd, AES-256-GCM", report.KindOvnd, true, nil, (*plane).buildAES},
	{OvndNAT, "ovnd, AES-256-GCM, through NAT", report.KindOvnd, true, nil, (*plane).buildNAT},
	{OvndRelay, "ovnd, AES-256-GCM, via a relay", report.KindOvnd, true, nil, (*plane).buildRelay},
	{OvndTCPRelay, "ovnd, AES-256-GCM, via a relay over TCP", report.KindOvnd, true, nil, (*plane).buildTCPRelay},
	{OvndLocal, "ovnd, one node", report.KindOvnd, false, nil, (*plane).buildLocal},
	{OvndVIP, "ovnd, VIP, direct", report.KindOvnd, false, nil, (*plane).buildVIP},
	{OvndVIPVia, "ovnd, VIP, proxied", report.KindOvnd, false, nil, (*plane).buildProxiedVIP},
	{OvndEgress, "ovnd, gateway", report.KindOvnd, false, nil, (*plane).buildEgress},
	{ovndEgress6, "ovnd, gateway, IPv6", report.KindOvnd, false, nil, (*plane).buildEgress6},
	{ovndEgressList, "ovnd, gateway, allowed hosts", report.KindOvnd, false, nil, (*plane).buildEgressList},
	{OvndProxy, "ovnd, proxy", report.KindOvnd, false, nil, (*plane).buildProxy},
	{OvndPort, "ovnd, port without TUN", report.KindOvnd, false, nil, (*plane).buildPort},
	{OvndPublished, "ovnd, published port", report.KindOvnd, false, nil, (*plane).buildPublished},
	{OvndFarProxy, "ovnd, proxy, two nodes", report.KindOvnd, false, nil, (*plane).buildFarProxy},
	{OvndFarPort, "ovnd, port without TUN, two nodes", report.KindOvnd, false, nil, (*plane).buildFarPort},
	{OvndFarPublished, "ovnd, published port, two nodes", report.KindOvnd, true, nil, (*plane).buildFarPublished},
	{"ovnd-published-keep", "ovnd, published port, two nodes, client's address", report.KindOvnd, true, nil, (*plane).buildKeptClients},
	{OvndGuest, "ovnd, guest", report.KindOvnd, true, nil, (*plane).buildGuest},
	{OvndForward, "ovnd, guest, forward", report.KindOvnd, true, nil, (*plane).buildForward},
	{Ovnet, "ovnet", report.KindOvnd, true, nil, (*plane).buildOvnet},
}

// Baselines returns the subjects that others can be compared with.
func Baselines() []string {
	return names(func(s subjectSpec) bool { return s.kind != report.KindOvnd })
}

// Own returns the subjects of ovnd.
func Own() []string { return names(func(s subjectSpec) bool { return s.kind == report.KindOvnd }) }

func names(want func(subjectSpec) bool) (out []string) {
	for _, s := range subjects {
		if want(s) {
			out = append(out, s.name)
		}
	}
	return out
}

func findSubject(name string) (subjectSpec, bool) {
	i := slices.IndexFunc(subjects, func(s subjectSpec) bool { return s.name == name })
	if i < 0 {
		return subjectSpec{}, false
	}
	return subjects[i], true
}

// missing returns a program that the subject requires and that is not installed,
// otherwise "".
func (s subjectSpec) missing() string {
	for _, program := range s.programs {
		if _, err := exec.LookPath(program); err != nil {
			return program
		}
	}
	return ""
}

// version returns the installed version of the subject, or "" for a part of this
// program.
func (s subjectSpec) version() string {
	switch {
	case s.kind == report.KindKernel:
		var name unix.Utsname
		if unix.Uname(&name) == nil {
			return unix.ByteSliceToString(name.Release[:])
		}
	case s.name == WireGuard, s.name == WireGuardStack:
		return moduleVersion("golang.zx2c4.com/wireguard")
	case len(s.programs) == 1 && s.programs[0] == s.name:
		return programVersion(s.name)
	}
	versions := make([]string, len(s.programs))
	for i, program := range s.programs {
		versions[i] = program + " " + programVersion(program)
	}
	return strings.Join(versions, ", ")
}

func moduleVersion(path string) string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, m := range info.Deps {
		if m.Path == path {
			return m.Version
		}
	}
	return ""
}

// programVersion returns the version that a program prints, or else that of its package. Debian 12's pasta
// prints "unknown version", and Debian 13's prints nothing into a pipe.
func programVersion(program string) string {
	out, _ := exec.Command(program, "--version").Output() // without output the package is asked
	line, _, _ := strings.Cut(string(out), "\n")
	for word := range strings.FieldsSeq(line) {
		if strings.ContainsAny(word, "0123456789") && !strings.Contains(word, program) {
			return word
		}
	}
	return cmp.Or(packageVersion(program), "unknown version")
}

// packageVersion returns the version of the Debian package that has installed a program, or "".
func packageVersion(program string) string {
	path, err := exec.LookPath(program)
	if err != nil {
		return ""
	}
	owner, err := exec.Command("dpkg-query", "--search", path).Output()
	if err != nil {
		return ""
	}
	name, _, _ := strings.Cut(string(owner), ": ")
	version, _ := exec.Command("dpkg-query", "--show", "--showformat=${Version}", name).Output() // empty if it fails
	return string(version)
}
