package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A name that resolves on the machine resolves in a task, to the same addresses, with glibc, musl and Go. The test
// draws zones, search lists, options and failing servers. OVND_SEED chooses other worlds, and OVND_STEPS their number.
func TestLookupsAsOnTheMachine(t *testing.T) {
	tier.CI(t)
	compareLookups(t, 0, chosenNumber(t, "OVND_STEPS", 3))
}

func TestMoreLookupsAsOnTheMachine(t *testing.T) {
	tier.Full(t)
	compareLookups(t, 1, chosenNumber(t, "OVND_STEPS", 12))
}

// A lookupRig is a node whose machine has a resolv.conf of the test.
type lookupRig struct {
	*node
	resolvConf string
	libraries  map[string][]string // the command that looks names up
}

func newLookupRig(t *testing.T) *lookupRig {
	hosts, addrs := oneMachine(t)
	rig := &lookupRig{node: newNode(t, hosts[0], "n1", addrs[0])}
	dir := filepath.Dir(rig.stateDir)
	rig.resolvConf = hosts[0].OwnResolvConf(t, dir)
	rig.libraries = map[string][]string{"go": {"env", agentEnv + "=1", testProgram(t), "look-up"}}
	for library, compiler := range map[string]string{"glibc": "gcc", "musl": "musl-gcc"} {
		program := filepath.Join(dir, library)
		if out, err := exec.Command(lab.Program(t, compiler), "-pthread", "-o", program, "testdata/lookup/lookup.c").CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", compiler, err, out)
		}
		rig.libraries[library] = []string{program}
	}
	rig.up()
	rig.must("network", "create", "--attachable", "staging")
	return rig
}

func compareLookups(t *testing.T, stream uint64, worlds int) {
	t.Parallel()
	rig := newLookupRig(t)
	rig.startAgent("--network", "staging", "--name", "consul") // neither name may hide a domain
	var names []string
	for host := range strings.FieldsSeq("www git nas Mail wiki ldap 4:ci 4:ns 4:ntp 6:vpn 6:ftp 6:smtp") {
		for _, domain := range []string{"", "2", "3", ".eu", ".service.consul", ".staging", ".a.test", ".example.com."} {
			names = append(names, host+domain)
		}
	}
	r := rand.New(rand.NewPCG(chosenSeed(), stream))
	for number := range worlds {
		w := drawDNSWorld(r, number)
		stop := rig.enter(w)
		// A pause of this machine is a timeout for one side. So a difference counts only if it comes again.
		differing, reports := names, []string(nil)
		for try := 0; try < 5 && len(differing) > 0; try++ {
			for _, report := range reports {
				t.Logf("world %d, try %d: %s", number, try, report)
			}
			differing, reports = rig.compare(w, differing)
		}
		if len(reports) > 0 {
			t.Errorf("world %d:\n%s\n%s", number, w.resolvConf(), strings.Join(reports, "\n"))
		}
		stop()
	}
}

// enter starts a world's name servers, and waits until the node uses them.
func (rig *lookupRig) enter(w dnsWorld) (stop func()) {
	var stops []func()
	for _, s := range w.servers {
		if s.mode != "closed" {
			stops = append(stops, serveDNS(rig.t, rig.host, s.addr, s))
		}
	}
	if err := os.WriteFile(rig.resolvConf, []byte(w.resolvConf()), 0o600); err != nil {
		rig.t.Fatal(err)
	}
	eventually.True(rig.t, "the node has read resolv.conf", func() bool {
		return strings.Contains(rig.output(true, "cat", "/etc/resolv.conf"), w.servers[0].addr.String())
	})
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// serveDNS answers on port 53 of an address, over UDP and TCP.
func serveDNS(t *testing.T, host *lab.Host, addr netip.Addr, handler dns.Handler) (stop func()) {
	var udp net.PacketConn
	var tcp net.Listener
	at := netip.AddrPortFrom(addr, 53).String()
	if err := host.Do(func() (err error) {
		if udp, err = net.ListenPacket("udp", at); err == nil {
			tcp, err = net.Listen("tcp", at)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	udp.(*net.UDPConn).SetReadBuffer(4 << 20)
	go dns.ActivateAndServe(nil, udp, handler)
	go dns.ActivateAndServe(tcp, nil, handler)
	stop = func() { udp.Close(); tcp.Close() }
	t.Cleanup(stop)
	return stop
}

// output runs a program on the machine or in a new task. Any goroutine may call it.
func (rig *lookupRig) output(inTask bool, argv ...string) string {
	cmd := exec.Command(argv[0], argv[1:]...)
	if inTask {
		cmd = rig.command(context.Background(), append([]string{"run", "--network", "staging", "--"}, argv...)...)
	}
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	p, err := rig.host.Launch(cmd)
	if err == nil {
		err = p.Wait()
	}
	if err != nil {
		rig.t.Errorf("%s: %v: %s", argv[0], err, &stderr)
	}
	return stdout.String()
}

// lookUpAll returns the addresses of the names, by library and name.
func (rig *lookupRig) lookUpAll(inTask bool, names []string) map[string]map[string]string {
	var running sync.WaitGroup
	results := make(map[string]map[string]string)
	for library, command := range rig.libraries {
		found := make(map[string]string)
		results[library] = found
		running.Go(func() {
			for _, line := range slices.Compact(slices.Sorted(strings.Lines(rig.output(inTask, slices.Concat(command, names)...)))) {
				name, addr, _ := strings.Cut(strings.TrimSpace(line), " ")
				found[name] += addr + " "
			}
		})
	}
	running.Wait()
	return results
}

// compare returns the names for which a task's answer is not the machine's.
func (rig *lookupRig) compare(w dnsWorld, names []string) (differing, reports []string) {
	var machine map[string]map[string]string
	var running sync.WaitGroup
	running.Go(func() { machine = rig.lookUpAll(false, names) })
	task := rig.lookUpAll(true, names)
	running.Wait()
	var resolved, asOther int
	for _, name := range names {
		for library := range rig.libraries {
			got, want := task[library][name], machine[library][name]
			if want != "" {
				resolved++
			}
			switch {
			case got == want:
			case mayDiffer(w, library, got, want, machine["glibc"][name], machine["go"][name]):
				asOther++
			default:
				differing = append(differing, name)
				reports = append(reports, fmt.Sprintf("%s with %s: the task gets %q, the machine %q (glibc %q, Go %q)%s",
					name, library, got, want, machine["glibc"][name], machine["go"][name], w.explain(name)))
			}
		}
	}
	rig.t.Logf("%d lookups, %d resolve on the machine, %d have another library's answer, %d differ", len(names)*len(rig.libraries), resolved, asOther, len(reports))
	return slices.Compact(differing), reports
}

// mayDiffer reports whether a task's answer is right although its library has another on the machine. The node cannot
// tell the libraries apart, and they disagree: glibc ends its search at a silent or refusing server, and Go goes on. musl
// asks all servers at once, and takes the fastest. In a task it gets the first server's word, which may be NXDOMAIN.
func mayDiffer(w dnsWorld, library, got, want, glibc, golang string) bool {
	mayHaveRaced := library == "musl" && len(w.servers) > 1 && want != glibc && want != golang
	if got == "" {
		return mayHaveRaced
	}
	return got == glibc || got == golang
}

// lookUpMain is testdata/lookup for Go's resolver.
func lookUpMain(names []string) {
	var running sync.WaitGroup
	for _, arg := range names {
		network, name := "ip", arg
		if family, rest, ok := strings.Cut(arg, ":"); ok {
			network, name = network+family, rest
		}
		running.Go(func() {
			addrs, _ := (&net.Resolver{PreferGo: true}).LookupNetIP(context.Background(), network, name)
			for _, addr := range addrs {
				fmt.Println(arg, addr.Unmap())
			}
		})
		time.Sleep(time.Millisecond)
	}
	running.Wait()
	os.Exit(0)
}

// Each of a crowd of lookups gets its answer from a slow name server.
func TestManyLookupsAtOnce(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	rig := newLookupRig(t)
	w := dnsWorld{servers: []*drawnServer{{addr: netip.MustParseAddr("127.53.0.1"), mode: "closed"}}, options: []string{"timeout:20"}}
	serveDNS(t, rig.host, w.servers[0].addr, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		time.Sleep(4 * time.Second) // longer than the task takes to ask
		reply := new(dns.Msg).SetReply(q)
		reply.Answer = drawnRecords(q.Question[0], "both", [3]byte{})
		w.WriteMsg(reply)
	}))
	rig.enter(w)
	argv := rig.libraries["glibc"]
	for i := range 1000 {
		argv = append(argv, fmt.Sprintf("host%d.test", i))
	}
	if got := strings.Count(rig.output(true, argv...), "\n"); got != 2000 {
		t.Errorf("1,000 names have %d addresses, want two each", got)
	}
}
