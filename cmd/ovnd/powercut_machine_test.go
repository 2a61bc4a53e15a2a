//go:build linux

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// diskUser runs the nodes of a diskMachine.
const diskUser = 4321

// diskMachineEnv has the directory of a test that onDiskMachine runs.
const diskMachineEnv = "OVND_TEST_DISK_MACHINE"

// A diskMachine has a file system on a loop device, with the home and the nodes of an ordinary user.
type diskMachine struct {
	t                 *testing.T
	kind, image, home string
}

// onDiskMachine runs a test again as root, in namespaces that have only a loopback interface. Its processes and
// mounts end with it.
func onDiskMachine(t *testing.T, kind string, test func(*diskMachine)) {
	if dir := os.Getenv(diskMachineEnv); dir != "" {
		m := &diskMachine{t: t, kind: kind, image: filepath.Join(dir, "image"), home: filepath.Join(dir, "home")}
		m.format()
		test(m)
		return
	}
	t.Parallel()
	lab.Program(t, "busybox")
	lab.Program(t, "mkfs."+kind)
	if os.Geteuid() != 0 || unix.Access("/dev/loop-control", unix.W_OK) != nil {
		t.Skip("this takes root, and loop devices")
	}
	const script = `ip link set lo up; mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs -o mode=755 tmpfs "$0" && cd "$0" && mkdir home
touch test && mount --bind "$1" test && shift
"$@"`
	dir := shortDir(t)
	runAgain(t, "-nmpf", script, dir, nil, diskMachineEnv+"="+dir, "OVND_SEED="+os.Getenv("OVND_SEED"))
}

func (m *diskMachine) system(args ...string) {
	m.t.Helper()
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		m.t.Fatalf("%s: %v: %s", args, err, out)
	}
}

// format gives the machine a new, empty disk.
func (m *diskMachine) format() {
	_ = os.Remove(m.image)
	m.system("truncate", "-s", "512M", m.image)
	m.system("mkfs."+m.kind, "-q", m.image)
	m.mount()
	noError(m.t, os.Chown(m.home, diskUser, diskUser))
	m.system("sync", "-f", m.home)
}

func (m *diskMachine) mount() { m.system("mount", "-o", "loop", m.image, m.home) }

// The requests of ioctl(2) for a whole file system.
const (
	fsShutdown = 0x8004587d
	fsFreeze   = 0xc0045877
	fsThaw     = 0xc0045878
)

func (m *diskMachine) control(request uint) {
	const noLogFlush = 2 // for fsShutdown: all is lost that was not synced
	dir, err := os.Open(m.home)
	noError(m.t, err)
	defer dir.Close()
	noError(m.t, unix.IoctlSetPointerInt(int(dir.Fd()), request, noLogFlush))
}

// commitJournal writes the names of new files to the disk, but not their data. File systems do that every few seconds.
func (m *diskMachine) commitJournal() {
	f, err := os.CreateTemp(m.home, "")
	noError(m.t, err)
	noError(m.t, errors.Join(f.Sync(), f.Close()))
}

// powerOff ends the user's processes, and returns when nothing has the file system any more.
func (m *diskMachine) powerOff() {
	eventually.True(m.t, "the user's processes have ended", func() bool {
		files, _ := filepath.Glob("/proc/[0-9]*/status") // of this test's namespace
		found := false
		for _, file := range files {
			if status, _ := os.ReadFile(file); bytes.Contains(status, fmt.Appendf(nil, "\nUid:\t%d\t", diskUser)) {
				pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
				_, found = unix.Kill(pid, unix.SIGKILL), true
			}
		}
		return !found
	})
	eventually.NoError(m.t, "the disk is unmounted", func() error { return unix.Unmount(m.home, 0) })
	eventually.True(m.t, "the loop device is free", func() bool {
		out, err := exec.Command("losetup", "-j", m.image).Output()
		return err == nil && len(out) == 0
	})
	m.system("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
}

// command returns a command for the node with a name. The words of line are its first arguments.
func (m *diskMachine) command(node, line string, more ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(filepath.Dir(m.image), "test"), append(strings.Fields(line), more...)...)
	cmd.Args[0], cmd.Dir = "ovnd-node", "/"
	cmd.Env = []string{"PATH=/usr/bin:/bin", "HOME=" + m.home, "OVND_STATE_DIR=" + filepath.Join(m.home, node), mutant}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: diskUser, Gid: diskUser}}
	return cmd
}

func (m *diskMachine) try(node, line string, more ...string) (string, error) {
	out, err := m.command(node, line, more...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s: ovnd %s: %w: %s%s", node, line, err, out, exit.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (m *diskMachine) must(node, line string, more ...string) string {
	m.t.Helper()
	out, err := m.try(node, line, more...)
	if err != nil {
		m.fail(node, err)
	}
	return out
}

// fail shows the logs of all nodes, since a node's error may have its cause on another.
func (m *diskMachine) fail(node string, err error) {
	m.t.Helper()
	files, _ := filepath.Glob(filepath.Join(m.home, "*", "ovnd.log"))
	for _, file := range append(files, m.journal()) {
		log, _ := os.ReadFile(file)
		m.t.Logf("%s ends with:\n%s", file, bytes.ReplaceAll(log[max(0, len(log)-8000):], []byte{0}, nil))
	}
	m.t.Fatalf("%s: %v", node, err)
}

// journal returns the path of the log of a node that runs in the foreground.
func (m *diskMachine) journal() string { return filepath.Join(filepath.Dir(m.image), "journal") }

// file returns the path of a new file that is not on the machine's disk.
func (m *diskMachine) file(name string, content []byte) string {
	path := filepath.Join(filepath.Dir(m.image), name)
	noError(m.t, os.WriteFile(path, content, 0o644))
	return path
}
