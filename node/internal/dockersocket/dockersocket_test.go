package dockersocket

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

// TestDockerSocketGroup of cmd/ovnd has real subordinate IDs. This user does not have these.
func notOwnIDs() *container.IDs {
	ranges := func(own int) []container.IDRange {
		return []container.IDRange{{Outside: own, Count: 1}, {Inside: 1, Outside: 1 << 30, Count: 65536}}
	}
	return &container.IDs{UIDs: ranges(os.Geteuid()), GIDs: ranges(os.Getegid())}
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestGroupIsDocumented(t *testing.T) { claimtest.Documented(t, "socket-group", Group) }

// A directory with the group of the node's user does not count, because other users may share that group.
func TestOwnGroupIsNotEnough(t *testing.T) {
	d := New(filepath.Join(t.TempDir(), "api"), notOwnIDs, slog.New(slog.DiscardHandler))
	noError(t, os.Mkdir(d.Path(), 0o700))
	noError(t, unix.Chmod(d.Path(), groupMode))
	if d.hasGroup(notOwnIDs()) {
		t.Error("the user's own group passes for the subordinate one")
	}
}

// Only subordinate IDs are admitted, also if the node may inspect the process. The directory's path is too long for a socket.
func TestAdmitsOnlySubordinateIDs(t *testing.T) {
	d := New(filepath.Join(t.TempDir(), strings.Repeat("x", 110), "api"), notOwnIDs, nil)
	noError(t, os.MkdirAll(d.Path(), 0o700))
	ln, err := d.listen(0o660)
	noError(t, err)
	defer ln.Close()
	t.Chdir(d.Path())
	client, err := net.Dial("unix", Name)
	noError(t, err)
	defer client.Close()
	conn, err := ln.Accept()
	noError(t, err)
	defer conn.Close()
	for uid, want := range map[uint32]bool{1<<30 - 1: false, 1 << 30: true, 1<<30 + 65535: true, 1<<30 + 65536: false} {
		if got := d.Admits(conn, &unix.Ucred{Pid: int32(os.Getpid()), Uid: uid}); got != want {
			t.Errorf("uid %d is admitted: %t, want %t", uid, got, want)
		}
	}
}
