package discovery

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// While a busy disk delays the file of the keys, the next keys come into use, and tasks can join their networks.
func TestKeysOnBusyDisk(t *testing.T) {
	d := quiet(t)
	slow := d.path(keysFile) + atomicfile.TempSuffix
	if err := unix.Mkfifo(slow, 0o600); err != nil {
		t.Fatal(err)
	}
	disk, err := unix.Open(slow, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(disk)
	filling := make([]byte, 1<<20)
	if _, err := unix.Write(disk, filling); err != nil { // so that the next write waits
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		done <- errors.Join(d.SetKeys(testKeys(1, 2, 3)), d.SetKeys(testKeys(2, 3, 4)), d.JoinNetwork(testNet(0)))
	}()
	select {
	case err := <-done:
		if keys, _ := d.wanted(); err != nil || keys[0].Tag != 3 {
			t.Errorf("the keys are %v: %v", keys, err)
		}
	case <-time.After(10 * time.Second):
		t.Error("the calls wait for the disk")
	}
	if _, err := unix.Read(disk, filling); err != nil { // lets the write go on
		t.Fatal(err)
	}
	d.awaitKeysSaved(testTimeout)
}

// The next start has the latest keys.
func TestLatestKeysAreSaved(t *testing.T) {
	d := quiet(t)
	for first := range uint64(3) {
		if err := d.SetKeys(testKeys(first+1, first+2, first+3)); err != nil {
			t.Fatal(err)
		}
		d.awaitKeysSaved(testTimeout)
		if next, err := New(d.cfg, new(sessions)); err != nil || !equalKeys(next.keys, d.keys) {
			t.Fatalf("after %d rotations the next start has other keys: %v", first, err)
		}
	}
}
