package uring

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/internal/lab"
)

func newRing(t testing.TB) *Ring {
	t.Helper()
	r, err := New()
	if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// Operations run in the order in which they were added. One that fails does not
// affect the others, also after the queues' indexes have wrapped around.
func TestOrder(t *testing.T) {
	if !lab.KernelSince(6, 4) {
		t.Skip("pipes, like TUN devices, take RWF_NOWAIT only since Linux 6.4")
	}
	r := newRing(t)
	for range 3*Entries/5 + 1 {
		var p [2]int
		if err := unix.Pipe2(p[:], unix.O_CLOEXEC|unix.O_DIRECT); err != nil { // a read returns what one write wrote
			t.Fatal(err)
		}
		got := make([]byte, 100)
		r.PrepWritev(p[1], pieces("on", "e"))
		r.PrepWritev(-1, pieces("nowhere"))
		r.PrepWritev(p[1], pieces("three"))
		r.PrepRead(p[0], got[:50])
		r.PrepRead(p[0], got[50:])
		r.PrepRead(p[0], make([]byte, 1))
		want := []Result{3, Result(-int32(unix.EBADF)), 5, 3, 5, Result(-int32(unix.EAGAIN))}
		results := r.Submit()
		if len(results) != len(want) {
			t.Fatalf("%d results, want %d", len(results), len(want))
		}
		for i := range want {
			if results[i] != want[i] {
				t.Errorf("operation %d: %v, %v; want %v, %v", i, results[i], results[i].Err(), want[i], want[i].Err())
			}
		}
		if s := string(got[:3]) + " " + string(got[50:55]); s != "one three" {
			t.Errorf("read %q, want the data in the order of the writes", s)
		}
		_ = unix.Close(p[0])
		_ = unix.Close(p[1])
	}
}

func pieces(texts ...string) (out []unix.Iovec) {
	for _, s := range texts {
		v := unix.Iovec{Base: &[]byte(s)[0]}
		v.SetLen(len(s))
		out = append(out, v)
	}
	return out
}

// A ring accepts as many operations as Cap returns.
func TestFull(t *testing.T) {
	r := newRing(t)
	f, err := os.Open("/dev/zero")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fd, b := int(f.Fd()), make([]byte, Entries)
	for round := range 3 {
		for i := range Entries {
			r.PrepRead(fd, b[:i+1])
		}
		for i, n := range r.Submit() {
			if int(n) != i+1 {
				t.Fatalf("round %d: read %d gave %d: %v", round, i, n, n.Err())
			}
		}
	}
}

// BenchmarkRead measures a read of ten bytes, alone and in a group of eight.
func BenchmarkRead(b *testing.B) {
	f, err := os.Open("/dev/zero")
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	fd, buf := int(f.Fd()), make([]byte, 10)
	b.Run("alone", func(b *testing.B) {
		for b.Loop() {
			if _, err := unix.Read(fd, buf); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("eight", func(b *testing.B) {
		r := newRing(b)
		for i := 0; i < b.N; i += 8 {
			for range 8 {
				r.PrepRead(fd, buf)
			}
			if n := r.Submit()[7]; n != 10 {
				b.Fatal(n.Err())
			}
		}
	})
}

// Messages are sent in the order in which they were added.
func TestMessages(t *testing.T) {
	r := newRing(t)
	p, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(p[0])
	defer unix.Close(p[1])
	_, before := Usage()
	texts := []string{"one", "three", "seventeen"}
	for _, text := range texts {
		v := pieces(text)
		m := &unix.Msghdr{Iov: &v[0]}
		m.SetIovlen(1)
		r.PrepSendmsg(p[0], m)
	}
	if got := r.Submit(); !slices.Equal(got, []Result{3, 5, 9}) {
		t.Errorf("results %v, want 3, 5 and 9 bytes", got)
	}
	for _, want := range texts {
		b := make([]byte, 10)
		if n, err := unix.Read(p[1], b); err != nil || string(b[:n]) != want {
			t.Errorf("received %q, %v, want %q", b[:max(n, 0)], err, want)
		}
	}
	if _, now := Usage(); now != before {
		t.Errorf("%d bytes of messages count as written, want none", now-before)
	}
}

func TestForbiddenRingLeavesNothing(t *testing.T) {
	newRing(t)
	mappings := func() int {
		list, _ := os.ReadFile("/proc/self/maps")
		return strings.Count(string(list), "io_uring")
	}
	before := mappings()
	for _, call := range []uint32{unix.SYS_IO_URING_SETUP, unix.SYS_IO_URING_ENTER} {
		calltest.Fails(t, call, func() error { _, err := New(); return err })
	}
	if after := mappings(); after != before {
		t.Errorf("%d mappings, want %d", after, before)
	}
}

func TestRefusedOperationsDoNotRunLater(t *testing.T) {
	r := newRing(t)
	r.Flags = 0
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	write := func(text string) error {
		r.PrepWritev(int(file.Fd()), pieces(text))
		return r.Submit()[0].Err()
	}
	calltest.Fails(t, unix.SYS_IO_URING_ENTER, func() error { return write("refused") })
	err = write("next")
	if got, _ := os.ReadFile(file.Name()); err != nil || string(got) != "next" {
		t.Errorf("the file has %q, error %v", got, err)
	}
}
