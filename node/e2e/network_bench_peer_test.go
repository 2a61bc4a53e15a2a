package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	results "github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBenchPeer measures between two machines by a real sshd: across a router with a smaller MTU, and then through NAT.
func TestBenchPeer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "sshd")
	needsOrdinaryUser(t, "sshd runs as the node's user")
	l := lab.New(t)
	near, router, far := l.Host("laptop"), l.Host("router"), l.Host("server")
	l.Veth(1500, lab.End{Host: near, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: router, Name: "lan", Addrs: []string{"192.168.1.1/24"}})
	l.Veth(1420, lab.End{Host: far, Name: "eth0", Addrs: []string{"192.0.2.2/24"}}, lab.End{Host: router, Name: "wan", Addrs: []string{"192.0.2.1/24"}})
	near.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))
	far.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.0.2.1"))
	router.Sysctl("net.ipv4.ip_forward", "1")
	server, laptop := newNode(t, far, "server", "192.0.2.2"), newNode(t, near, "laptop", "192.168.1.2")
	serveSSH(t, server, laptop)
	command := strings.Fields("bench path --peer ssh://me@192.0.2.2:2222 --rounds 1 --time 100ms --udp-rate 1000 --json")
	measure := func(want string, args ...string) string {
		t.Helper()
		r, err := results.Read(strings.NewReader(laptop.must(slices.Concat(command, args)...)))
		if err != nil {
			t.Fatal(err)
		}
		var subjects []string
		for _, res := range r.Benchmarks[0].Results {
			subjects = append(subjects, res.Subject)
			if v := res.Rounds[0].Values; v["throughput"] <= 0 || res.Subject != "veth" && (v["cpu_sender"] <= 0 || v["cpu_receiver"] <= 0) || v["cores_receiver"] <= 0 {
				t.Errorf("%s: %+v", res.Subject, res.Rounds[0])
			}
		}
		if got := strings.Join(subjects, " "); got != want || r.Peer == nil || r.Settings.MTU != 1420 || strings.Contains(fmt.Sprint(r.Warnings()), "failed") {
			t.Errorf("measured %q with MTU %d, peer %v and the notes %q %q", got, r.Settings.MTU, r.Peer, r.Notes, r.Warnings())
		}
		return strings.Join(r.Notes, "\n")
	}
	leavesNothing := func() {
		eventually.NoError(laptop.t, "the peer has only sshd's port", func() error {
			if sockets := listening(t, far); len(sockets) != 1 {
				return fmt.Errorf("%q", sockets)
			}
			return nil
		})
	}

	notes := measure("veth wireguard ovnd ovnd-aes-256-gcm", "--test", "tcp,udp,rr", "--sizes", "imix", "--subject", "ovnd,ovnd-aes-256-gcm,ovnd-vip", "-b", "veth,kernel,wireguard")
	for _, want := range []string{"MTU is 1420", "kernel: not measured: it needs root", "ovnd-vip: not measured: it needs one machine"} {
		if !strings.Contains(notes, want) {
			t.Errorf("the notes lack %q:\n%s", want, notes)
		}
	}
	leavesNothing()

	// The peer answers no other machine, and ends when ssh does.
	run := laptop.attend(laptop.command(t.Context(), slices.Concat(command, []string{"--subject=", "-b", "veth", "--test", "rtt-idle", "--time", "10m", "-v"})...))
	run.waitOutput("veth")
	for _, network := range []string{"tcp", "udp"} {
		if own, other := near.Do(askSink(network, patience)), router.Do(askSink(network, time.Second)); own != nil || other == nil {
			t.Errorf("over %s the peer answers the benchmark's machine with %v, and another with %v", network, own, other)
		}
	}
	run.process.Kill()
	leavesNothing()

	router.NAT(lab.NAT{WAN: "wan", RandomPorts: true})
	if notes := measure("veth wireguard ovnd-chacha20-poly1305", "--test", "tcp", "--subject", "ovnd,ovnd-chacha20-poly1305"); !strings.Contains(notes, "ovnd: not measured: nodes always encrypt through NAT") {
		t.Errorf("the notes do not name NAT:\n%s", notes)
	}
	router.NAT(lab.NAT{WAN: "wan", TCPOnly: true})
	laptop.mustRefuse("open TCP 6000-6004 and UDP 6000-6008", append(command, "--peer-port", "6000")...)

	program := filepath.Join(filepath.Dir(server.stateDir), ".local/bin/ovnd")
	if err := os.Remove(program); err != nil {
		t.Fatal(err)
	}
	if _, err := exec.LookPath("/usr/bin/ovnd"); err != nil {
		laptop.mustRefuse("has no ovnd", command...)
	}
	const older = "#!/bin/sh\necho Welcome; echo ready; read request; cat <<'E'\n" + `{"text": "{\"Version\": \"0.1\"}"}` + "\nE\nread request\n"
	server.mustShell(`printf %s "$2" >"$1" && chmod +x "$1"`, program, older)
	laptop.mustRefuse("has ovnd 0.1, and this machine", command...)
}

// askSink waits for a byte from the port at which the peer's sink greets connections and returns datagrams.
func askSink(network string, wait time.Duration) func() error {
	return func() error {
		conn, err := net.Dial(network, "192.0.2.2:5202")
		if err != nil {
			return err
		}
		defer conn.Close()
		if network == "udp" {
			conn.Write([]byte{1})
		}
		conn.SetDeadline(time.Now().Add(wait))
		_, err = conn.Read(make([]byte, 1))
		return err
	}
}
