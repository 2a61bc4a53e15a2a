package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// worldEnv selects a state of the machine in which `ovnd run` starts. It is created in
// separate user and mount namespaces.
const worldEnv = "OVND_TEST_WORLD"

var worlds = map[string]func() error{
	"masked proc": maskProc,
	"no user namespaces": func() error {
		return os.WriteFile("/proc/sys/user/max_user_namespaces", []byte("0"), 0)
	},
	"no TUN device": func() error { return unix.Mount("tmpfs", "/dev/net", "tmpfs", 0, "") },
	"bare etc":      bareEtc,
	"name services": nameServices,
	"resolved":      withResolved,
	"no new mounts": func() error { return unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "") },
}

// maskProc hides a part of /proc like container runtimes, and of every other such mount:
// one whole is enough for the kernel to allow more. Programs such as debootstrap make them.
func maskProc() error {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(mounts)) {
		// proc(5): the fifth field is the mount point, and the type follows a hyphen.
		if fields := strings.Fields(line); strings.Contains(line, " - proc ") {
			err = errors.Join(err, unix.Mount("tmpfs", filepath.Join(fields[4], "fs"), "tmpfs", unix.MS_RDONLY, ""))
		}
	}
	return err
}

// bareEtc creates an /etc like that of minimal systems, with links to missing files.
func bareEtc() error {
	if err := unix.Mount("tmpfs", "/etc", "tmpfs", 0, "mode=0755"); err != nil {
		return err
	}
	return errors.Join(
		os.Symlink("../run/ovnd-none/hosts", "/etc/hosts"),
		os.Symlink("../run/ovnd-none/resolv.conf", "/etc/resolv.conf"),
		os.Symlink("dir/file", "/etc/link"),
		os.Mkdir("/etc/dir", 0o755),
		os.WriteFile("/etc/dir/file", []byte("original\n"), 0o644),
	)
}

// nameServices creates a cache of names and, in ssh's configuration, a file of another
// user.
func nameServices() error {
	for _, dir := range []string{"/run", "/etc"} {
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=0755"); err != nil {
			return err
		}
	}
	const included = "/etc/ssh/conf.d/any.conf"
	return errors.Join(
		os.Mkdir("/run/nscd", 0o755),
		os.WriteFile("/run/nscd/socket", nil, 0o666),
		os.WriteFile("/etc/nsswitch.conf", []byte("passwd: files\nhosts: files resolve [!UNAVAIL=return] dns\n"), 0o644),
		os.WriteFile("/etc/hosts", nil, 0o644),
		os.WriteFile("/etc/resolv.conf", nil, 0o644),
		os.MkdirAll(filepath.Dir(included), 0o755),
		os.WriteFile("/etc/ssh/ssh_config", []byte("include conf.d/*.conf\n"), 0o644),
		os.WriteFile(included, nil, 0o644),
		unix.Mount("/proc/version", included, "", unix.MS_BIND, ""),
	)
}

// withResolved links resolv.conf into /run, as systemd-resolved does.
func withResolved() error {
	if err := nameServices(); err != nil {
		return err
	}
	return errors.Join(
		os.Remove("/etc/resolv.conf"),
		os.Symlink("../run/stub.conf", "/etc/resolv.conf"),
		os.WriteFile("/run/stub.conf", []byte("nameserver 127.0.0.53\n"), 0o644),
		os.WriteFile("/etc/passwd", nil, 0o644),
		os.Symlink("../../run/file", "/etc/ssh/link"),
		os.WriteFile("/run/file", []byte("behind a relative link\n"), 0o644),
	)
}

func enterWorld() {
	name, ok := os.LookupEnv(worldEnv)
	if !ok {
		return
	}
	os.Unsetenv(worldEnv)
	if err := worlds[name](); err != nil {
		fmt.Fprintln(os.Stderr, "make world:", err)
		os.Exit(1)
	}
}

func startInWorld(t *testing.T, world string, r testRun) *cli {
	t.Helper()
	return startProcess(t, worldCommand(t, world, r))
}

func worldCommand(t *testing.T, world string, r testRun) *exec.Cmd {
	t.Helper()
	cmd := r.command(t)
	cmd.Env = append(cmd.Env, worldEnv+"="+world)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid:      true,
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getuid(), HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getgid(), HostID: os.Getgid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_SYS_RESOURCE},
	}
	return cmd
}

func TestMaskedProc(t *testing.T) {
	n := newFakeNode(t)
	const notice = "/proc cannot be mounted here"
	c := startInWorld(t, "masked proc", testRun{Spec: n.spec(3), Args: []string{
		"sh", "-c", `grep CapEff /proc/$$/status | tr -d '\t'; hostname; read x; exit 5`,
	}})
	c.expect("CapEff:0000000000000000")
	c.expect("000000000000")
	c.in.Close()
	c.exits(5)
	if strings.Count(c.stderr.String(), notice) != 1 {
		t.Errorf("stderr: %q, want once %q", c.stderr.String(), notice)
	}

	// All processes also end together without a PID namespace, including those with
	// another parent or session.
	s := n.spec(4)
	c = startInWorld(t, "masked proc", testRun{Spec: s, Args: []string{
		"sh", "-c", `setsid sh -c 'sleep 1000 & echo $!; exec sleep 1000' & exec sleep 1000`,
	}})
	line, err := c.lines.ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	var orphan int
	if _, err := fmt.Sscan(line, &orphan); err != nil {
		t.Fatal(err)
	}
	n.wait("attached", func() bool { return n.attached[s.ID] != nil })
	shimPID := n.pid(s.ID)
	prompt(t, func() {
		c.signal(unix.SIGKILL)
		n.wait("detached", func() bool { return n.attached[s.ID] == nil })
		waitGone(t, shimPID)
		waitGone(t, orphan)
	})
}

// Names are looked up in the sandbox, and ssh accepts its configuration.
func TestMachineConfiguration(t *testing.T) {
	n := newFakeNode(t)
	s := n.spec(3)
	s.ResolvConf = []byte("nameserver 127.0.0.11\n")
	run := testRun{Spec: s, Args: []string{"sh", "-c", `ls /run/nscd; cat /etc/nsswitch.conf; stat -c %u /etc/ssh/conf.d/any.conf; id -u`}}
	cmd := worldCommand(t, "name services", run)
	// If this user were nobody, root's files would seem to be its own.
	const uid = 1000
	cmd.SysProcAttr.UidMappings[0].ContainerID = uid
	c := startProcess(t, cmd)
	for _, line := range []string{"passwd: files", "hosts: files dns", fmt.Sprint(uid), fmt.Sprint(uid)} {
		c.expect(line)
	}
	c.exits(0)
}

func TestRemedies(t *testing.T) {
	n := newFakeNode(t)
	for world, text := range map[string]string{
		"no user namespaces": "sysctl -w user.max_user_namespaces=15000",
		"no TUN device":      "modprobe tun",
	} {
		t.Run(world, func(t *testing.T) {
			c := startInWorld(t, world, testRun{Spec: n.spec(3), Args: []string{"true"}})
			c.exits(ExitFailure)
			if !strings.Contains(c.stderr.String(), text) {
				t.Errorf("stderr: %q, want %q in it", c.stderr.String(), text)
			}
		})
	}
}

func TestExplainNamespaces(t *testing.T) {
	for _, c := range []struct {
		sysctl, value string
		err           error
		want          string
	}{
		{"user/max_user_namespaces", "0\n", unix.ENOSPC, "user.max_user_namespaces="},
		{"user/max_user_namespaces", "100\n", unix.ENOSPC, "too many namespaces"},
		{"kernel/unprivileged_userns_clone", "0\n", unix.EPERM, "kernel.unprivileged_userns_clone=1"},
		{"kernel/apparmor_restrict_unprivileged_userns", "1\n", unix.EACCES, "AppArmor"},
		{"kernel/apparmor_restrict_unprivileged_userns", "0\n", unix.EPERM, "as in a chroot"},
		{"../self/status", "Seccomp:\t2\n", unix.EPERM, "--security-opt seccomp=unconfined;"},
		{"../self/attr/current", "docker-default (enforce)\n", unix.EACCES, `GitLab: security_opt = ["apparmor:unconfined"]`},
		{"../self/attr/current", "system_u:system_r:container_t:s0", unix.EACCES, "label=disable"},
		{"../self/status", "Uid:\t0\t0\nCapEff:\t00000000280425fb\n", unix.EPERM, "SETFCAP"},
		{"../self/status", "Uid:\t0\t0\nCapEff:\t00000000a80425fb\n", unix.EPERM, "as in a chroot"},
		{"kernel/none", "", unix.EINVAL, "kernel was built without"},
	} {
		dir := filepath.Join(t.TempDir(), "sys")
		file := filepath.Join(dir, c.sysctl)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(c.value), 0o644)); err != nil {
			t.Fatal(err)
		}
		err := sys.ExplainNamespaces(&fs.PathError{Op: "fork/exec", Path: "x", Err: c.err}, dir)
		if !strings.Contains(err.Error(), c.want) || !errors.Is(err, c.err) {
			t.Errorf("%s = %q, %v: %v, want %q in it", c.sysctl, c.value, c.err, err, c.want)
		}
	}
}

func TestCheckTUN(t *testing.T) {
	if err := sys.CheckTUN(filepath.Join(t.TempDir(), "tun")); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "modprobe tun") {
		t.Errorf("missing: %v", err)
	}
	denied := filepath.Join(t.TempDir(), "tun")
	if err := os.WriteFile(denied, nil, 0); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		return // may open it
	}
	if err := sys.CheckTUN(denied); !errors.Is(err, fs.ErrPermission) || !strings.Contains(err.Error(), "chmod 0666") {
		t.Errorf("denied: %v", err)
	}
}

// Dangling links in /etc are replaced. The rest of /etc stays the same.
func TestPrivateEtc(t *testing.T) {
	n := newFakeNode(t)
	s := n.spec(3)
	s.ResolvConf = []byte("nameserver 127.0.0.11\n")
	c := startInWorld(t, "bare etc", testRun{Spec: s, Args: []string{
		"sh", "-c", `cat /etc/resolv.conf /etc/link /etc/dir/file; grep box3 /etc/hosts | tr '\t' ' '; ls /etc`,
	}})
	for _, line := range []string{"nameserver 127.0.0.11", "original", "original", "10.10.0.3 000000000000 box3", "dir", "hosts", "link", "resolv.conf"} {
		c.expect(line)
	}
	c.exits(0)
}

// The machine replaces its files for names, as after a change of Wi-Fi. The sandbox keeps its own, and sees other changes.
func TestEtcReplaced(t *testing.T) {
	n := newFakeNode(t)
	for uid, replaced := range map[int][]string{
		1000: {"/run/stub.conf", "/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/passwd"},
		0:    {"/run/stub.conf", "/etc/passwd"}, // root shares /etc with the machine
	} {
		s := n.spec(3)
		s.ResolvConf = []byte("nameserver 127.0.0.11\n")
		cmd := worldCommand(t, "resolved", testRun{Spec: s, Args: []string{"sh", "-c", `cd /etc; cat ssh/link; read x
			echo $(grep -l replaced resolv.conf hosts nsswitch.conf passwd); cat resolv.conf; touch new 2>/dev/null; echo $?`}})
		cmd.SysProcAttr.UidMappings[0].ContainerID = uid
		c := startProcess(t, cmd)
		c.expect("behind a relative link")
		for _, name := range replaced {
			path := fmt.Sprintf("/proc/%d/root%s", cmd.Process.Pid, name)
			if err := errors.Join(os.WriteFile(path+"~", []byte("replaced\n"), 0o644), os.Rename(path+"~", path)); err != nil {
				t.Fatal(err)
			}
		}
		c.in.Close()
		for _, line := range []string{"passwd", "nameserver 127.0.0.11", fmt.Sprint(min(uid, 1))} {
			c.expect(line)
		}
		c.exits(0)
	}
}

func TestRemountNosuid(t *testing.T) {
	n := newFakeNode(t)
	if lab.KernelSince(5, 12) {
		// What the machine mounts after the sandbox's start, as for another test's container, keeps its own flags.
		c := startInWorld(t, "no new mounts", testRun{Spec: n.spec(3), Args: []string{
			"sh", "-c", `grep -v '[ ,]nosuid[ ,]' /proc/self/mounts; echo "grep's status: $?"`,
		}})
		c.expect("grep's status: 1")
		c.exits(0)
	}
	// Before Linux 5.12 only the mounts that can be reached are changed.
	lab.FailCall(t, unix.SYS_MOUNT_SETATTR, 0, unix.ENOSYS)
	c := startProcess(t, testRun{Spec: n.spec(4), Args: []string{"sh", "-c", `grep " / " /proc/self/mounts | tail -n 1 | grep -o nosuid`}}.command(t))
	c.expect("nosuid")
	c.exits(0)
}

// If the user cannot write to a state directory, the sandbox gets a private one.
func TestStateDirs(t *testing.T) {
	if unix.Access("/var/lib", unix.W_OK) == nil {
		t.Skip("this user may write to /var/lib itself")
	}
	before, err := os.ReadDir("/var/lib")
	if err != nil {
		t.Fatal(err)
	}
	n := newFakeNode(t)
	script := `set -e
for d in /run /var/log /var/lib /var/cache; do test -d $d || continue; mkdir $d/ovnd-test; echo x >$d/ovnd-test/x; done
ls /var/lib | grep -v ovnd-test`
	got := strings.Fields(mustOutput(t, n.spec(3), "sh", "-c", script))
	for _, e := range before {
		useless := e.Type().IsRegular() && unix.Access("/var/lib/"+e.Name(), unix.R_OK) != nil
		if !useless && !slices.Contains(got, e.Name()) {
			t.Errorf("/var/lib lacks %s: %q", e.Name(), got)
		}
	}
	if _, err := os.Stat("/var/lib/ovnd-test"); err == nil {
		t.Error("the host has what the sandbox wrote")
	}
}

// Everything works for a user without any privileges.
func TestAsOrdinaryUser(t *testing.T) {
	tier.Full(t) // it runs the other tests again
	if os.Geteuid() != 0 {
		t.Skip("runs the tests of this package as another user, for which it needs root")
	}
	dir, err := os.MkdirTemp("/tmp", "ovnd-test-") //nolint:usetesting // only root can enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "sandbox.test")
	const nobody = 65534
	if err := errors.Join(os.WriteFile(binary, self, 0o755), os.Chown(dir, nobody, nobody)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir, tier.Env+"=quick")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}
