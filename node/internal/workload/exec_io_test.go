package workload

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestPipes checks that the command's ends block, and that closing this process's
// ends interrupts a read.
func TestPipes(t *testing.T) {
	blocks := func(f *os.File) bool {
		raw, err := f.SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		var flags int
		if err := raw.Control(func(fd uintptr) { flags, _ = unix.FcntlInt(fd, unix.F_GETFL, 0) }); err != nil {
			t.Fatal(err)
		}
		return flags&unix.O_NONBLOCK == 0
	}
	reader, theirOut, err := OutputPipe()
	if err != nil {
		t.Fatal(err)
	}
	theirIn, writer, err := InputPipe()
	if err != nil {
		t.Fatal(err)
	}
	master, slave, err := openPTY(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []*os.File{theirOut, theirIn, slave} {
		if !blocks(f) {
			t.Errorf("the command's %s does not block", f.Name())
		}
		defer func() { _ = f.Close() }()
	}
	for _, f := range []*os.File{reader, writer, master} {
		if blocks(f) {
			t.Errorf("our %s blocks", f.Name())
		}
	}
	if err := writer.Close(); err != nil {
		t.Error(err)
	}
	for _, r := range []*os.File{reader, master} {
		read := make(chan error, 1)
		go func() {
			_, err := r.Read(make([]byte, 1))
			read <- err
		}()
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		select {
		case err := <-read:
			if !errors.Is(err, os.ErrClosed) {
				t.Errorf("%s: %v", r.Name(), err)
			}
		case <-time.After(time.Minute):
			t.Errorf("%s: closing it does not interrupt a read", r.Name())
		}
	}
}

// TestPTY checks the size of a terminal, and that its reader sees the end.
func TestPTY(t *testing.T) {
	if _, _, err := openPTY(1 << 30); err == nil {
		t.Error("a container without /dev/ptmx gets a terminal of the machine")
	}
	master, slave, err := openPTY(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = master.Close() }()
	if err := setSize(master, 33, 101); err != nil {
		t.Fatal(err)
	}
	size, err := unix.IoctlGetWinsize(int(slave.Fd()), unix.TIOCGWINSZ)
	if err != nil || size.Row != 33 || size.Col != 101 {
		t.Errorf("size %+v, %v", size, err)
	}
	if _, err := slave.WriteString("last words"); err != nil {
		t.Fatal(err)
	}
	if err := slave.Close(); err != nil {
		t.Fatal(err)
	}
	if out, err := io.ReadAll(terminalReader{master}); err != nil || string(out) != "last words" {
		t.Errorf("read %q, %v", out, err)
	}
}
