package e2e

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func openManagers(t *testing.T, f *fixture) {
	net := publicMachines(t, "manager", "second", "third", "worker")
	managers := []*node{f.node(t, net, "manager"), f.node(t, net, "second"), f.node(t, net, "third")}
	upAsStored(managers...)
	if f.release >= 2 {
		unlockAll(t, f.facts["key"], managers)
	}
	worker := f.node(t, net, "worker")
	upAsStored(worker)
	for _, n := range append(managers, worker) {
		f.checkIdentity(n, n.name)
	}
	worker.waitSecrets()
	managers[2].waitPrints("manager Ready\nsecond Ready\nthird Ready\nworker Ready", "node", "ls", "--format", "{{.Hostname}} {{.Status}}")
	managers[1].waitPrints("reachable\nreachable\nreachable", "node", "inspect", "-f", "{{.ManagerStatus.Reachability}}", "manager", "second", "third")
	if f.release < 4 {
		return
	}
	t.Run("locked backup", func(t *testing.T) {
		key := filepath.Join(f.dir, "key")
		if err := os.WriteFile(key, []byte(f.facts["key"]), 0o600); err != nil {
			t.Fatal(err)
		}
		f.restore(t, "locked.tar.gz", "--unlock-key-file", key)
	})
}

// unlockAll unlocks managers at the same time, because the command may wait for a quorum.
func unlockAll(t *testing.T, key string, managers []*node) {
	t.Helper()
	var commands []*sandbox
	for _, m := range managers {
		waitStatusIs(m, "the state", "locked", func(s types.Status) string { return s.State })
		unlock := m.attend(m.command(t.Context(), "swarm", "unlock"))
		fmt.Fprintln(unlock.stdin, key)
		commands = append(commands, unlock)
	}
	for _, unlock := range commands {
		if err := unlock.process.Wait(); err != nil {
			t.Fatalf("unlock %s: %v: %s", unlock.node.name, err, unlock.out)
		}
	}
}

func openNAT(t *testing.T, f *fixture) {
	home := site{name: "worker"}
	if f.release >= 3 {
		home.lan = "192.168.1"
	}
	net := newInternet(t, storedPrefix, site{name: "manager"}, site{name: "removed"}, home)
	manager, worker := f.node(t, net, "manager"), f.node(t, net, "worker")
	checkMapping := func() {}
	if f.release >= 4 {
		checkMapping = f.expectPortMapping(t, net.machines["worker"])
	}

	upAsStored(worker) // without a manager it has only its files
	waitStatusIs(worker, "the removed node", f.facts["removed"], func(s types.Status) string {
		if s.Sealing == nil {
			return ""
		}
		return strings.Join(s.Sealing.Revoked, " ")
	})
	// From 0.4 on a node behind NAT has a port of its own, which it keeps.
	if got := worker.status().Addresses; got.Roaming != (f.release >= 3) || f.release >= 4 && fmt.Sprint(got.DataPath.Port()) != f.facts["port"] {
		t.Errorf("the worker has %+v, want the data port %s", got, f.facts["port"])
	}
	checkMapping()

	upAsStored(manager)
	f.checkIdentity(manager, "manager")
	f.checkIdentity(worker, "worker")
	eventually.NoError(t, "the manager reaches the worker's task", func() error {
		if r := manager.runWith(strings.NewReader("GET / HTTP/1.0\r\n\r\n"), "nc", "web", "80"); !strings.Contains(r.stdout, "node: worker") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	if f.release >= 9 { // the manager has stopped before it could replace them
		waitStatusIs(manager, "the use of a key that the removed node has", false, func(s types.Status) bool {
			return slices.ContainsFunc(s.Sealing.Epochs, func(epoch uint64) bool {
				return slices.Contains(strings.Fields(f.facts["epochs"]), fmt.Sprint(epoch))
			})
		})
	}
	if f.release >= 6 {
		t.Run("counters", f.checkCounters)
	}
}

// expectPortMapping listens on the router's port of PCP. The result checks that the node has asked for its mapping with
// the stored nonce, without which a router refuses it (RFC 6887 sections 11.1 and 11.3).
func (f *fixture) expectPortMapping(t *testing.T, m *machine) (check func()) {
	t.Helper()
	var stored struct{ Nonce []byte }
	if err := json.Unmarshal(f.read(t, "worker/s/discovery/portmap.json"), &stored); err != nil || len(stored.Nonce) == 0 {
		t.Fatalf("portmap.json has no nonce: %v", err)
	}
	var router net.PacketConn
	if err := m.router.Do(func() (err error) { router, err = net.ListenPacket("udp", "192.168.1.1:5351"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { router.Close() })
	var asked atomic.Bool
	go func() {
		const version, announce, isAnswer, headerSize, externalPortAt = 2, 0, 0x80, 24, 42
		for request := make([]byte, 1100); ; clear(request) {
			_, from, err := router.ReadFrom(request)
			switch {
			case err != nil:
				return
			case request[0] == version && request[1] == announce:
				router.WriteTo((&[headerSize]byte{version, announce | isAnswer})[:], from)
			case bytes.HasPrefix(request[headerSize:], stored.Nonce) && fmt.Sprint(binary.BigEndian.Uint16(request[externalPortAt:])) == f.facts["port"]:
				asked.Store(true)
			}
		}
	}()
	return func() { eventually.True(t, "the worker asks for its port with the stored nonce", asked.Load) }
}

// checkCounters starts the manager in 1970, so that only its files can make it count on from the release's numbers.
func (f *fixture) checkCounters(t *testing.T) {
	needsClock(t)
	n := f.node(t, publicMachines(t, "manager"), "manager")
	setClock(daysTo1970(), n)
	n.start("up", "--foreground")
	files := []string{"claim-sequence.json"}
	if f.release >= 11 {
		files = append(files, "gossip-time.json")
	}
	for _, file := range files {
		stored, err := strconv.ParseUint(string(f.read(t, "manager/s/discovery/"+file)), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		eventually.NoError(t, file+" has a higher number", func() error {
			text, _ := os.ReadFile(filepath.Join(n.stateDir, "discovery", file))
			if now, _ := strconv.ParseUint(string(text), 10, 64); now <= stored {
				return fmt.Errorf("it has %q after %d", text, stored)
			}
			return nil
		})
	}
}
