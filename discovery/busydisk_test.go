package discovery

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// While a busy disk delays the file of the keys, tasks can join their networks.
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
	saved, joined := make(chan error, 1), make(chan error, 1)
	go func() { saved <- d.SetKeys(testKeys(1, 2, 3)) }()
	<-d.wake // the keys are about to be saved
	go func() { joined <- d.JoinNetwork(testNet(0)) }()
	select {
	case err := <-joined:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(testTimeout):
		t.Error("joining a network waits for the disk")
	}
	if _, err := unix.Read(disk, filling); err != nil { // lets the write go on
		t.Fatal(err)
	}
	if err := <-saved; err != nil {
		t.Error(err)
	}
}
