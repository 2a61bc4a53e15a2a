package bench

import (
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
	program     string // required program; "" for none
	build       func(*plane) error
}

// subjects are all subjects, baselines first.
var subjects = []subjectSpec{
	{Veth, "bare veth", report.KindKernel, false, "", (*plane).buildVeth},
	{Kernel, "kernel VXLAN", report.KindKernel, false, "", (*plane).buildKernel},
	{kernelBridge, "kernel VXLAN with a bridge", report.KindKernel, false, "", (*plane).buildKernelBridge},
	{PassThrough, "system calls alone", report.KindPeer, false, "", (*plane).buildPassThrough},
	{WireGuard, "wireguard-go", report.KindPeer, true, "", (*plane).buildWireGuard},
	{WireGuardStack, "wireguard-go, tun/netstack", report.KindPeer, true, "", (*plane).buildWireGuardStack},
	{Nebula, "nebula", report.KindPeer, true, "nebula", (*plane).buildNebula},
	{Slirp4netns, "slirp4netns", report.KindPeer, false, "slirp4netns", (*plane).buildSlirp},
	{Pasta, "pasta", report.KindPeer, false, "pasta", (*plane).buildPasta},
	{RootlessKit, "rootlesskit, published port", report.KindPeer, false, "rootlesskit", (*plane).buildRootlessKit},
	{Ovnd, "ovnd, plain", report.KindOvnd, false, "", (*plane).buildOvnd},
	{ovndEthernet, "ovnd, Ethernet", report.KindOvnd, false, "", (*plane).buildEthernet},
	{OvndRules, "ovnd, one rule", report.KindOvnd, false, "", (*plane).buildRules},
	{OvndManyRules, "ovnd, 10,000 rules", report.KindOvnd, false, "", (*plane).buildManyRules},
	{OvndFlows, "ovnd, flow log", report.KindOvnd, false, "", (*plane).buildOvnd},
	{ovndNoFlows, "ovnd, no flow log", report.KindOvnd, false, "", (*plane).buildNoFlows},
	{ovndMulticast, "ovnd, with multicast", report.KindOvnd, false, "", (*plane).buildMulticast},
	{OvndChaCha, "ovnd, ChaCha20-Poly1305", report.KindOvnd, true, "", (*plane).buildChaCha},
	{OvndAES, "ovnd, AES-256-GCM", report.KindOvnd, true, "", (*plane).buildAES},
	{OvndNAT, "ovnd, AES-256-GCM, through NAT", report.KindOvnd, true, "", (*plane).buildNAT},
	{OvndRelay, "ovnd, AES-256-GCM, via a relay", report.KindOvnd, true, "", (*plane).buildRelay},
	{OvndTCPRelay, "ovnd, AES-256-GCM, via a relay over TCP", report.KindOvnd, true, "", (*plane).buildTCPRelay},
	{OvndLocal, "ovnd, one node", report.KindOvnd, false, "", (*plane).buildLocal},
	{OvndVIP, "ovnd, VIP, direct", report.KindOvnd, false, "", (*plane).buildVIP},
	{OvndVIPVia, "ovnd, VIP, proxied", report.KindOvnd, false, "", (*plane).buildProxiedVIP},
	{OvndEgress, "ovnd, gateway", report.KindOvnd, false, "", (*plane).buildEgress},
	{ovndEgress6, "ovnd, gateway, IPv6", report.KindOvnd, false, "", (*plane).buildEgress6},
	{ovndEgressList, "ovnd, gateway, allowed hosts", report.KindOvnd, false, "", (*plane).buildEgressList},
	{OvndProxy, "ovnd, proxy", report.KindOvnd, false, "", (*plane).buildProxy},
	{OvndPort, "ovnd, port without TUN", report.KindOvnd, false, "", (*plane).buildPort},
	{OvndPublished, "ovnd, published port", report.KindOvnd, false, "", (*plane).buildPublished},
	{OvndFarProxy, "ovnd, proxy, two nodes", report.KindOvnd, false, "", (*plane).buildFarProxy},
	{OvndFarPort, "ovnd, port without TUN, two nodes", report.KindOvnd, false, "", (*plane).buildFarPort},
	{OvndFarPublished, "ovnd, published port, two nodes", report.KindOvnd, false, "", (*plane).buildFarPublished},
	{"ovnd-published-keep", "ovnd, published port, two nodes, client's address", report.KindOvnd, false, "", (*plane).buildKeptClients},
	{OvndGuest, "ovnd, guest", report.KindOvnd, true, "", (*plane).buildGuest},
	{OvndForward, "ovnd, guest, forward", report.KindOvnd, true, "", (*plane).buildForward},
	{Ovnet, "ovnet", report.KindOvnd, true, "", (*plane).buildOvnet},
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

// missing returns the program that the subject requires if it is not installed,
// otherwise "".
func (s subjectSpec) missing() string {
	if s.program == "" {
		return ""
	}
	if _, err := exec.LookPath(s.program); err != nil {
		return s.program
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
	case s.program != "":
		return programVersion(s.program)
	}
	return ""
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

// programVersion returns the first word with a digit that the program prints when
// asked for its version.
func programVersion(program string) string {
	out, err := exec.Command(program, "--version").Output()
	if err != nil {
		out, _ = exec.Command(program, "-version").Output() // for programs with Go's flag package
	}
	for word := range strings.FieldsSeq(string(out)) {
		if strings.ContainsAny(word, "0123456789") && !strings.Contains(word, program) {
			return word
		}
	}
	return ""
}
