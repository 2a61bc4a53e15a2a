package budget

import (
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// limitDescriptors lowers this process's limit of open files until the test ends.
func limitDescriptors(t *testing.T, n uint64) {
	t.Helper()
	var before unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: n, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Setrlimit(unix.RLIMIT_NOFILE, &before) })
}

// TestUsesLeaveTheirReserve: each use gets descriptors after those before it were refused, and the last
// one leaves some. A higher limit counts at once.
func TestUsesLeaveTheirReserve(t *testing.T) {
	limitDescriptors(t, 256)
	dial := func(u Use) error {
		c, err := u.Dialer().Dial("udp", "127.0.0.1:9") // sends nothing
		if err == nil {
			t.Cleanup(func() { _ = c.Close() })
		}
		return err
	}
	for _, u := range []Use{Published, Egress, Swarm, API} {
		before, admitted := Refused()[uses[u].name], 0
		err := dial(u)
		for ; err == nil; err = dial(u) {
			admitted++
		}
		if !errors.Is(err, ErrDescriptors) || !IsShortage(err) || admitted < 16 {
			t.Errorf("%s: %d admitted, then: %v", uses[u].name, admitted, err)
		}
		if err := u.AdmitNext(); !errors.Is(err, ErrDescriptors) || Refused()[uses[u].name] != before+2 {
			t.Errorf("%s: next: %v; refused: %v", uses[u].name, err, Refused())
		}
	}
	if half, more := Egress.AdmitShare(128), Egress.AdmitShare(129); half != nil || more == nil {
		t.Errorf("half of the descriptors: %v; more: %v", half, more)
	}
	own, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("no reserve is left: %v", err)
	}
	defer own.Close()
	if descriptors, _ := RefusedRecently(); !descriptors {
		t.Error("no recent refusal")
	}
	limitDescriptors(t, 512)
	if err := dial(Published); err != nil {
		t.Errorf("with a higher limit: %v", err)
	}
	if descriptors, _ := RefusedRecently(); descriptors {
		t.Error("the shortage outlasts its remedy")
	}
}
