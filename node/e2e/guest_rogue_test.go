package e2e

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A confinement is a manager with the networks staging, which its invitation has, and prod.
type confinement struct {
	m                *node
	laptop           *lab.Host
	invitation       string
	staging, prod    string // IDs
	webTask, dbTask  netip.Addr
	member           *sandbox // on staging
	ingress, tinyNet string
}

// TestRogueGuest shows that the manager confines a guest, whatever program it runs.
func TestRogueGuest(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "server-host", addrs[0]).up()
	c := &confinement{m: m, laptop: hosts[1]}
	c.staging = m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.20.0.0/24", "staging")
	c.prod = m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.30.0.0/24", "prod")
	c.tinyNet = m.must("network", "create", "-d", "overlay", "--subnet", "10.40.0.0/29", "tiny")
	c.ingress = m.must("network", "inspect", "--format", "{{.ID}}", "ingress")
	m.runWith(strings.NewReader("open sesame"), "secret", "create", "password", "-")
	m.serve("web", "--network", "name=staging,alias=www", "--network", "prod", "--env", "MODE=webmode", "--secret", "password", "-p", "8080:80", "ovnd/whoami")
	m.serve("database", "--network", "prod", "--env", "KEY=dbkey", "ovnd/whoami")
	c.member = m.startAgent("--network", "staging", "--name", "member")
	c.webTask = netip.MustParseAddr(c.member.waitNames("tasks.web", 1)[0])
	c.dbTask = netip.MustParseAddr(m.startAgent("--network", "prod").waitNames("tasks.database", 1)[0])
	m.must("invite", "create", "-q", "--network", "prod", "others") // the manager has a view of prod too
	c.invitation = m.must("invite", "create", "-q", "--network", "staging", "--network", "tiny", "rogues")
	run := subtests(t, m)
	run("learns", c.testLearns)
	run("reaches", c.testReaches)
	run("names", c.testNames)
	run("replaces", c.testReplaces)
	run("enters a laptop", c.testEntersLaptop)
	run("addresses", c.testAddresses)
	run("is no member", c.testIsNoMember)
	run("strangers", c.testStrangers)
	run("bad frames", c.testBadFrames)
	run("bandwidth", c.testBandwidth)
	run("end", c.testEnd)
	checkStatus(t, m)
}

func (c *confinement) join(t *testing.T) *rogue {
	return joinAsRogue(t, c.laptop, c.m.addr, c.invitation)
}

func (c *confinement) counters() *types.GuestCounters {
	counters, err := askNode(c.m, (*client.Client).Counters)
	if err != nil {
		c.m.t.Fatal(err)
	}
	return counters.Guests
}

// waitCount waits until a counter has at least a value.
func (c *confinement) waitCount(what string, want uint64, count func() uint64) {
	c.m.t.Helper()
	eventually.NoError(c.m.t, what, func() error {
		if got := count(); got < want {
			return fmt.Errorf("%d, want %d", got, want)
		}
		return nil
	})
}

func (c *confinement) linkDrops(reason string) func() uint64 {
	return func() uint64 { return c.counters().Total.Drops[reason] }
}

func (c *confinement) testLearns(t *testing.T) {
	r := c.join(t)
	r.waitHeard(c.m, `"overview"`)
	for _, id := range []string{c.prod, c.ingress, "prod", "docker_gwbridge", "bridge", "host", ""} {
		r.refused("does not have it", attachMessage("a", id))
	}
	for _, service := range []string{"web", "database", "absent"} {
		r.refused("lets its guests replace no service", &wire.Message{Inquire: &wire.Replace{Service: service}})
	}
	heard := strings.ReplaceAll(r.all(), "--replace database", "")
	if !strings.Contains(heard, c.webTask.String()) {
		t.Errorf("the guest has not heard of its own network: %s", heard)
	}
	if words := regexp.MustCompile(`\b[a-z0-9]{25}\b`).ReplaceAllString(heard, "ID"); strings.Contains(words, "prod") { // a random ID may contain it
		t.Errorf("the guest has heard of prod: %s", heard)
	}
	for _, secret := range []string{c.prod, "10.30.", "database", c.ingress, `:"ingress"`, "open sesame", "password", "webmode", "dbkey", "SWMTKN", "CERTIFICATE", "others", c.m.status().NodeID} {
		if strings.Contains(heard, secret) {
			t.Errorf("the guest has heard %q: %s", secret, heard)
		}
	}
	if list := c.m.must("guest", "ls"); !strings.Contains(list, "rogue?[2J") {
		t.Errorf("its name reaches the terminal as %q", list)
	}
}

// rawUDP returns a frame with a datagram between any two addresses.
func rawUDP(from, to netip.Addr) []byte {
	b := append([]byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, encap.ProtocolUDP, 0, 0}, append(from.AsSlice(), to.AsSlice()...)...)
	b = append(binary.BigEndian.AppendUint32(b, 4000<<16|2377), 0, 8, 0, 0)
	encap.IPv4(b).UpdateChecksum()
	return append(make([]byte, pkt.MetaLen), b...)
}

func (c *confinement) testReaches(t *testing.T) {
	r, other := c.join(t), c.join(t)
	own, others := r.attach("a", c.staging), other.attach("a", c.staging)
	r.claim(own)
	if err := r.connects(c.webTask.String()+":80", patience); err != nil {
		t.Fatalf("its own network: %v", err)
	}
	// Each packet ends as a drop, so none has reached anything.
	outside := []string{c.dbTask.String(), "10.30.0.1", "10.0.0.2", c.m.addr, "127.0.0.1", "172.18.0.1", "192.0.2.13"}
	before := c.m.status().Drops["no_route"]
	for _, to := range outside {
		r.link.Send([][]byte{rawUDP(own, netip.MustParseAddr(to))})
	}
	c.waitCount("packets to other networks are dropped", before+uint64(len(outside)), func() uint64 { return c.m.status().Drops["no_route"] })

	vip := netip.MustParseAddr(c.member.waitNames("web", 1)[0])
	forged := []netip.Addr{others, c.webTask, vip, c.dbTask, netip.MustParseAddr("10.20.0.200"), netip.MustParseAddr(c.m.addr)}
	before = c.linkDrops("guest_address")()
	for _, from := range forged {
		r.link.Send([][]byte{rawUDP(from, c.webTask)})
	}
	c.waitCount("packets from other addresses are dropped", before+uint64(len(forged)), c.linkDrops("guest_address"))

	// A key is the guest's own: the same one is not another's address.
	other.ask(&wire.Message{Detach: &wire.Detach{Endpoint: "a"}})
	if err := r.connects(c.webTask.String()+":80", patience); err != nil || own == others {
		t.Errorf("%s after another guest has released %s: %v", own, others, err)
	}
}

func (c *confinement) testNames(t *testing.T) {
	r, other := c.join(t), c.join(t)
	other.attach("a", c.staging, "taken")
	for name, why := range map[string]string{
		"web": "belongs to a service", "WEB": "belongs to a service", "www": "belongs to a service", "database": "belongs to a service",
		"tasks.web": "no dots", "web.staging": "no dots", "api.example.com": "no dots", "": "no dots", "a b": "no dots",
		"member": "in use", "Taken": "in use",
	} {
		r.refused(why, attachMessage("a", c.staging, "fine", name))
	}
	own := r.attach("a", c.staging, "future")
	if got := c.member.waitNames("future", 1); got[0] != own.String() {
		t.Errorf("its name leads to %s, want %s", got, own)
	}
	c.m.must("service", "create", "-q", "-d", "--name", "future", "--replicas", "0", "--network", "prod", "ovnd/whoami")
	r.waitHeard(c.m, "a new service has the name future")
}

func (c *confinement) testReplaces(t *testing.T) {
	r := c.join(t)
	r.attach("a", c.staging)
	replace := func(service string) *wire.Message {
		return &wire.Message{Replace: &wire.Replace{Service: service, Endpoint: "a"}}
	}
	r.refused("lets its guests replace no service", replace("web"))

	invitation := c.m.must("invite", "create", "-q", "--network", "staging", "--replace", "web", "developers")
	dev := joinAsRogue(t, c.laptop, c.m.addr, invitation)
	own := dev.attach("a", c.staging)
	dev.refused("only web", replace("database"))
	if target := dev.ask(&wire.Message{Inquire: &wire.Replace{Service: "web"}}).Target; fmt.Sprint(target) != "&{web [staging] [MODE=webmode]  true [] []}" {
		t.Errorf("of the service it learns %+v", target)
	}
	if answer := dev.ask(replace("web")); answer.Error != nil {
		t.Fatal(answer.Error)
	}
	// The service is on prod, but its replacement is not.
	before := c.m.status().Drops["no_route"]
	dev.link.Send([][]byte{rawUDP(own, c.dbTask)})
	c.waitCount("its packet to prod is dropped", before+1, func() uint64 { return c.m.status().Drops["no_route"] })
	if heard := dev.all(); strings.Contains(heard, "10.30.") || strings.Contains(heard, "open sesame") {
		t.Errorf("the replacement has heard %s", heard)
	}
	dev.link.Close()
	c.member.waitFetch("http://web/", 1)
}

// testEntersLaptop tries the ports of an honest guest's machine from the network.
func (c *confinement) testEntersLaptop(t *testing.T) {
	g := laptopOf(t, c.laptop, "honest", c.m.must("invite", "create", "-q", "--network", "staging", "honest"))
	exposed, private := echoOn(t, c.laptop), echoOn(t, c.laptop)
	g.attend(g.command(context.Background(), "expose", "preview:80", exposed))
	preview := c.member.waitNames("preview", 1)[0]
	g.waitPage("web") // from its second address
	guest, err := askNode(c.m, func(api *client.Client, ctx context.Context) (types.Guest, error) { return api.Guest(ctx, "honest") })
	if err != nil || len(guest.Addresses) != 2 {
		t.Fatalf("%+v, %v", guest, err)
	}
	r := c.join(t)
	r.claim(r.attach("a", c.staging))
	for _, addr := range guest.Addresses {
		for _, port := range []string{"80", exposed, private} {
			err := r.connects(addr.String()+":"+port, patience)
			if open := addr.String() == preview && port == "80"; open && err != nil || !open && !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("%s:%s: %v", addr, port, err)
			}
		}
	}
	g.down()
}

func (c *confinement) testAddresses(t *testing.T) {
	r := c.join(t)
	for i := range 4 {
		r.attach(fmt.Sprint("t", i), c.tinyNet)
	}
	r.refused("half of the subnet", attachMessage("t4", c.tinyNet))
	for i := 4; i < wire.MaxEndpoints; i++ {
		r.attach(fmt.Sprint("s", i), c.staging)
	}
	r.refused("can have at most 64 addresses", attachMessage("more", c.staging))
	r.refused("invalid key", attachMessage("../x", c.staging))
	if list := c.m.must("service", "ls", "--format", "{{.Name}}"); strings.Contains(list, "ovnd-") {
		t.Errorf("leases are listed as services: %s", list)
	}
	c.m.must("network", "rm", "tiny") // a guest does not keep it
	r.waitHeard(c.m, "network tiny was removed")
	r.ask(&wire.Message{Goodbye: &wire.Goodbye{Leave: true}})
	r.waitClosed()
}

// testIsNoMember shows the guest's key to the other protocols of the manager's port.
func (c *confinement) testIsNoMember(t *testing.T) {
	key := newGuestKey(t)
	for _, protocol := range []string{"h2", "ovnd-relay/1"} {
		conn := tls.Client(dialFrom(t, c.laptop, hostPort(c.m.addr, 2377)), &tls.Config{
			InsecureSkipVerify: true, NextProtos: []string{protocol},
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return key, nil },
		})
		conn.SetDeadline(time.Now().Add(patience))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s takes a guest's key: %v", protocol, err)
		}
	}
	outside := newNode(t, c.laptop, "outside", "192.0.2.12").up()
	outside.must("swarm", "leave", "--force")
	if r := outside.run("swarm", "join", "--token", c.invitation, hostPort(c.m.addr, 2377)); r.code == 0 {
		t.Errorf("an invitation makes a member: %+v", r)
	}
}

func (c *confinement) testStrangers(t *testing.T) {
	token := parseInvitation(t, c.invitation)
	for name, secret := range map[string][]byte{"wrong": make([]byte, 16), "none": nil} {
		_, first, err := greetManager(t, c.laptop, c.m.addr, token, newGuestKey(t), secret)
		if err != nil || first.Error == nil || strings.Contains(first.Error.Text, "rogues") {
			t.Errorf("secret %s: %+v, %v", name, first, err)
		}
	}
	unknown := *token
	unknown.ID[0]++
	if _, first, err := greetManager(t, c.laptop, c.m.addr, &unknown, newGuestKey(t), token.Secret[:]); err == nil {
		t.Errorf("an unknown invitation is answered by %+v", first)
	}

	// One address gets only so many handshakes, and others still join.
	const crowd = 70
	dial := func() *tls.Conn {
		return tls.Client(dialFrom(t, c.laptop, hostPort(c.m.addr, 2377)), wire.ClientTLS(token.InvitationID(), token.Pin, newGuestKey(t)))
	}
	ended := func() uint64 { refused := c.counters().Refused; return refused["limit"] + refused["handshake"] }
	before, endedBefore := c.counters().Refused["limit"], ended()
	var silent []net.Conn
	// All at once: one after the other, the first would time out on a busy machine before the last has begun.
	var handshakes sync.WaitGroup
	for range crowd {
		conn := dial()
		handshakes.Go(func() { conn.Handshake() })
		silent = append(silent, conn)
	}
	handshakes.Wait()
	c.waitCount("handshakes are refused", before+1, func() uint64 { return c.counters().Refused["limit"] })
	joinAsRogue(t, c.m.host, c.m.addr, c.invitation)
	for _, conn := range silent {
		conn.Close()
	}
	c.waitCount("all their places are free", endedBefore+crowd, ended)
	// A timeout frees a place too, after 10 s. So an attempt that takes half as long shows nothing, and is repeated.
	eventually.True(t, "a stranger's close frees its place at once", func() bool {
		count, deadline, conn := ended(), time.Now().Add(5*time.Second), dial()
		err := conn.Handshake()
		conn.Close()
		for ended() == count && time.Now().Before(deadline) {
			time.Sleep(10 * time.Millisecond)
		}
		return err == nil && time.Now().Before(deadline)
	})

	c.laptop.Do(func() error {
		conn, err := net.Dial("udp", hostPort(c.m.addr, 2377))
		if err == nil {
			conn.Write(make([]byte, 1428))
			conn.Close()
		}
		return err
	})
	c.waitCount("a stranger's datagram is dropped", 1, c.linkDrops("guest_bad_sealed"))
}

func (c *confinement) testBadFrames(t *testing.T) {
	for _, frame := range []string{"\x01\xff\xff\xff", "\x01\x00\x00\x01{", "\x02\x00\x00\x03\x00\x00x", "\x02\xff\xff\xff", "\x04\x00\x00\x00", "\x09\x00\x00\x00"} {
		r := c.join(t)
		io.WriteString(r.conn, frame)
		r.waitClosed()
	}
	r := c.join(t)
	r.refused("does not know this request", &wire.Message{Welcome: &wire.Welcome{Networks: []string{"prod"}}})
	io.WriteString(r.conn, "\x02\x00\x00\x05\x00\x03abc")
	c.waitCount("what is no packet is dropped", 1, c.linkDrops("guest_malformed"))
}

func (c *confinement) testBandwidth(t *testing.T) {
	r := joinAsRogue(t, c.laptop, c.m.addr, c.m.must("invite", "create", "-q", "--network", "staging", "--bandwidth", "10000", "slow"))
	conn, err := r.claim(r.attach("a", c.staging)).DialContext(context.Background(), "udp", netip.AddrPortFrom(c.webTask, 9))
	if err != nil {
		t.Fatal(err)
	}
	for range 300 {
		conn.Write(make([]byte, 1300))
	}
	c.waitCount("packets beyond the bandwidth are dropped", 1, c.linkDrops("guest_bandwidth"))
}

// testEnd removes the invitation of a guest that reads nothing, so that it cannot be told.
func (c *confinement) testEnd(t *testing.T) {
	token, key := parseInvitation(t, c.invitation), newGuestKey(t)
	r, _, err := greetManager(t, c.laptop, c.m.addr, token, key, token.Secret[:])
	if err != nil {
		t.Fatal(err)
	}
	own := r.attach("a", c.staging, "deaf")
	r.deaf.Lock()
	defer r.deaf.Unlock()
	r.link.Write(&wire.Message{ID: 99}) // its reader stops after this answer, or earlier
	flood := c.join(t)
	conn, err := flood.claim(flood.attach("a", c.staging)).DialContext(context.Background(), "udp", netip.AddrPortFrom(own, 9))
	if err != nil {
		t.Fatal(err)
	}
	c.waitCount("its connection is full", c.linkDrops("guest_queue_full")()+1, func() uint64 {
		for range 500 {
			conn.Write(make([]byte, 1300))
		}
		return c.linkDrops("guest_queue_full")()
	})
	r.link.Write(&wire.Message{ID: 100}) // the session waits to write the answer
	c.m.must("invite", "rm", "rogues")
	eventually.Within(15*time.Second).NoError(c.m.t, "its port is gone, long before the write times out", func() error {
		for _, p := range c.m.status().Ports {
			if p.Addresses[0] == own {
				return fmt.Errorf("%+v", p)
			}
		}
		return nil
	})
	for _, secret := range [][]byte{nil, token.Secret[:]} {
		if _, first, err := greetManager(t, c.laptop, c.m.addr, token, key, secret); err != nil || first.Error == nil || first.Error.Code != wire.CodeEnded {
			t.Errorf("it comes back: %+v, %v", first, err)
		}
	}
	eventually.NoError(c.m.t, "all addresses of the invitation's guests are released", func() error {
		guests, err := askNode(c.m, (*client.Client).Guests)
		for _, g := range guests {
			if g.Invitation == "rogues" && (len(g.Addresses) > 0 || g.EndReason == "") {
				return fmt.Errorf("%+v", g)
			}
		}
		return err
	})
}
