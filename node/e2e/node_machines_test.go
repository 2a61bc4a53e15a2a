package e2e

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// These tests give a node the settings of other machines. tools/vm has those that need another kernel, or systemd.

// TestSettingsOfShell: containers and images are the same, whatever the node has inherited.
func TestSettingsOfShell(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	t.Cleanup(func() { n.run("down") })
	// The home has a default ACL that permits everything, as on GitHub's runners.
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, tag := range []uint64{0x01, 0x04, 0x20} { // owner, group, others
		acl = binary.LittleEndian.AppendUint64(acl, tag|7<<16)
	}
	if err := unix.Setxattr(n.home(), inode.DefaultACL, acl, 0); err != nil {
		t.Logf("without a default ACL: %v", err)
	}
	const shell = `umask 077; ulimit -Sn 256 -Sf 9999999 -St 9999 -Ss 4096; exec setarch -R env --ignore-signal=HUP,INT,PIPE,TSTP,TTIN,TTOU --block-signal=USR1,ALRM "$0" compose ls`
	n.wantResult(n.runOther("bash", "-c", shell, n.exe), 0)
	n.must("image", "load", "-i", buildBase(t, buildImage))

	run := func(args ...string) result { return n.run(append([]string{"container", "run", "--rm"}, args...)...) }
	n.wantResult(run("-w", "/new/dir", "-v", "named:/named", "-v", "/anonymous", "-v", t.TempDir()+"/missing:/bound", buildImage,
		"sh", "-c", "touch /file /named/file; echo $(umask; stat -c %a / /new /new/dir /named /anonymous /bound /file /named/file /etc/hosts)"),
		0, "^0022 755 755 755 755 755 755 644 644 644$")
	n.wantResult(run(buildImage, "cat", "/proc/self/status", "/proc/self/limits", "/proc/self/personality"), 0,
		`^SigBlk:\s0{16}$`, `^SigIgn:\s\w{9}0{7}$`, `^00000000$`, // the C library may ignore its own signals, from 32 on
		`^Max cpu time +unlimited`, `^Max file size +unlimited`, `^Max stack size +8388608`, `^Max open files +\d{4}`)
	n.wantResult(run("--ulimit", "nofile=100:200", buildImage, "cat", "/proc/self/limits"), 0, `^Max open files +100 +200`)

	n.must("build", "-t", "app", newContext(t, "FROM BASE\nWORKDIR /app\nRUN --mount=type=cache,target=/cache mkdir dir && touch $(stat -c %a /cache)", nil))
	n.wantResult(run("app", "sh", "-c", "echo $(stat -c %a . dir 755)"), 0, "^755 755 644$")
}

// runOther is run for another program than ovnd.
func (n *node) runOther(program string, args ...string) result {
	other := *n
	other.exe = program
	return other.run(args...)
}

// onMachine runs a script with all capabilities in new user and mount namespaces. Its function ovnd has none.
func (n *node) onMachine(script string, args ...string) result {
	const prelude = `ovnd() { setpriv --inh-caps=-all --ambient-caps=-all "$0" "$@"; }; trap 'ovnd down' EXIT; `
	return n.runOther("unshare", append([]string{"--map-user=1000", "--map-group=1000", "--mount", "--keep-caps", "sh", "-ec", prelude + script, n.exe}, args...)...)
}

// TestLockedMountFlags: a read-only copy of an image works in a home with the flags that NFS often has.
func TestLockedMountFlags(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	n.env = append(n.env, "OVND_IMAGE_KIND=copy")
	n.wantResult(n.onMachine(`busybox mount --bind ~ ~; busybox mount -o remount,bind,nosuid,nodev ~; ovnd compose ls; ovnd image load -i "$1"
		ovnd container run --rm --read-only -v data:/data:ro "$2" touch /f /data/f`, buildBase(t, buildImage), buildImage),
		1, "/f: Read-only file system", "/data/f: Read-only file system")
}

// TestNamespacesAllowedLater: the remedy for missing namespaces works on a node that runs already.
func TestNamespacesAllowedLater(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t, "compose.yaml", "services: {app: {build: ., command: cat /made}}", "Dockerfile", "FROM "+buildImage+"\nRUN echo built and run >/made\n")
	n.wantResult(n.onMachine(`echo 0 >/proc/sys/user/max_mnt_namespaces; ovnd compose ls; ! ovnd build .
		echo 100 >/proc/sys/user/max_mnt_namespaces; ovnd doctor || true; ovnd compose ls; ovnd image load -i "$1"; ovnd compose run --rm app`, buildBase(t, buildImage)),
		0, `cannot run containers, which builds need: too many namespaces.*"ovnd down"`, `^warn +running node`, "^Restarting the node", "^built and run$")
}

// TestRuntimeDirectoryLost: the node recovers when the next login creates XDG_RUNTIME_DIR again.
func TestRuntimeDirectoryLost(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsOrdinaryUser(t, "root's sockets are in /run")
	n := testUser(t)
	dir := filepath.Join(n.home(), "xdg")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The node cannot create a directory behind a dangling link, as it cannot in /run/user.
	must(os.Mkdir(dir+"-real", 0o700))
	must(os.Symlink(dir+"-real", dir))
	n.env = append(n.env, "OVND_STATE_DIR=", "XDG_STATE_HOME=", "XDG_RUNTIME_DIR="+dir)
	t.Cleanup(func() { n.run("down") })
	n.byOwner(n.exe, "compose", "ls")
	n.must("image", "load", "-i", buildBase(t, buildImage))
	n.must("container", "run", "-d", "--init", "--name", "kept", buildImage, "sleep", "999")
	n.must("service", "create", "-q", "--name", "program", "host", "sleep", "999")

	must(os.Rename(dir+"-real", dir+"-lost"))
	n.wantResult(n.run("ps"), 1, "loginctl enable-linger")
	must(os.Mkdir(dir+"-real", 0o700))
	n.waitSucceeds("container", "run", "--rm", buildImage, "true")
	n.waitPrints("", "exec", "program.1", "ls", dir+"/ovnd") // the sockets are hidden again
	n.byOwner(n.exe, "upgrade")
	n.waitSucceeds("exec", "kept", "true")
}
