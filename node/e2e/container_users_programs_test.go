package e2e

import (
	"archive/tar"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// saveServers returns an archive with the image "servers": Debian's programs that change their user, with this machine's PAM.
func saveServers(t *testing.T) string {
	l, nothing := newLayer(t), strings.NewReader("")
	for name := range strings.FieldsSeq("sh busybox id stat chown curl ssh ssh-keygen sshd sudo pgbouncer squid cron supervisord setpriv setfacl git chroot") {
		l.programs(lab.Program(t, name))
	}
	l.programs("/bin/sh", "/usr/bin/python3")
	l.files("/etc/pam.d/*", "/etc/security/*.conf", "/lib/*/security/*.so", "/usr/libexec/sudo/*", "/usr/lib/openssh/sshd-*",
		"/usr/share/squid/mime.conf", "/usr/share/squid/errors/templates/*", "/usr/share/squid/icons/*", "/usr/lib/squid/unlinkd")
	for _, dir := range []string{"tmp", "var/run", "var/spool/cron/crontabs"} {
		l.add(&tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o1777}, nothing)
	}
	l.add(&tar.Header{Typeflag: tar.TypeDir, Name: "run/sshd", Mode: 0o755}, nothing)
	l.add(&tar.Header{Typeflag: tar.TypeDir, Name: "home/app", Mode: 0o755, Uid: 1000, Gid: 1000}, nothing)
	l.text("etc/passwd", "root:x:0:0::/:/bin/sh\nsshd:x:100:100::/run/sshd:/none\napp:x:1000:1000::/home/app:/bin/sh\n", 0o644)
	l.text("etc/shadow", "root:*:19000::::::\napp:*:19000::::::\n", 0o640)
	l.text("etc/group", "root:x:0:\ntty:x:5:\napp:x:1000:\nmedia:x:2000:app\n", 0o644)
	l.text("etc/sudoers", "root,app ALL=(ALL) NOPASSWD: ALL\n", 0o440)
	l.text("www/index.html", "served\n", 0o644)
	archive := filepath.Join(t.TempDir(), "servers.tar")
	l.save(archive, runtime.GOARCH, map[string]v1.Config{"servers:latest": {Cmd: []string{"busybox", "httpd", "-f", "-h", "/www"}, StopSignal: "SIGKILL"}})
	return archive
}

// isApp matches the output of id(1) for the user app.
const isApp = `uid=1000\(app\) gid=1000\(app\) groups=1000\(app\),2000\(media\)`

// TestProgramsThatChangeUser runs them with one user ID, by default and with emulated owners.
func TestProgramsThatChangeUser(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := singleNode(t)
	n.must("image", "load", "-i", saveServers(t))
	run := []string{"container", "run", "-d", "--name", "host"}
	pythons, _ := filepath.Glob("/usr/lib/python3*") // the pattern is valid
	for _, dir := range pythons {
		run = append(run, "-v", dir+":"+dir+":ro")
	}
	for _, label := range []string{"default", "ovnd.users=all"} {
		n.must(slices.Concat(run, []string{"--label", label, "servers"})...)
		n.runSubtests(
			subtest{label + " sshd", testLogin}, subtest{label + " PgBouncer", testPgBouncer}, subtest{label + " Squid", testSquid},
			subtest{label + " cron", testCron}, subtest{label + " supervisord", testSupervisord}, subtest{label + " tools", testUserTools},
		)
		n.must("container", "rm", "-f", "host")
	}
	n.runSubtests(subtest{"options", testUserOptions})
}

func testLogin(t *testing.T, n *node) {
	n.script("host", `ssh-keygen -qt ed25519 -N '' -f /key; cd ~app; busybox mkdir .ssh; busybox cp /key.pub .ssh/authorized_keys; chown -R app .ssh`)
	n.daemon("host", "HostKey /key\nUsePAM yes", lab.Program(t, "sshd")+" -De -f /conf")
	for _, terminal := range []string{"-T", "-tt"} {
		n.waitScript("host", "ssh -i /key -o StrictHostKeyChecking=no "+terminal+" app@127.0.0.1 'id; sudo id -un'", isApp+`\s+root`)
	}
}

func testPgBouncer(_ *testing.T, n *node) {
	n.daemon("host", "[databases]\n[pgbouncer]\nlisten_addr=127.0.0.1\nauth_type=any\nuser=app", "pgbouncer /conf")
	// PostgreSQL's startup message, for the console.
	n.waitScript("host", `printf '\0\0\0\045\0\3\0\0user\0app\0database\0pgbouncer\0\0' | busybox nc -w 1 127.0.0.1 6432`, "server_version")
}

func testSquid(_ *testing.T, n *node) {
	n.daemon("host", "http_port 3128\nhttp_access allow all\ncache_effective_user app\naccess_log stdio:/home/app/access\ncache_log /home/app/log\n"+
		"pinger_enable off\nvisible_hostname host\nshutdown_lifetime 0 seconds", "squid --foreground -d 1 -f /conf")
	n.waitScript("host", fetchPage+"-x 127.0.0.1:3128 127.0.0.1", "served")
}

func testCron(_ *testing.T, n *node) {
	n.script("host", "echo '@reboot app id >/tmp/cron' >/etc/crontab")
	n.daemon("host", "", "cron -f")
	n.waitScript("host", "busybox cat /tmp/cron", isApp)
}

func testSupervisord(_ *testing.T, n *node) {
	n.daemon("host", "[supervisord]\n[program:id]\ncommand=id\nuser=app\nstdout_logfile=/tmp/job", "supervisord -nc /conf")
	n.waitScript("host", "busybox cat /tmp/job", isApp)
}

func testUserTools(_ *testing.T, n *node) {
	n.waitScript("host", "sudo -u app id", isApp)
	n.waitScript("host", "setpriv --reuid app --regid app --init-groups id", isApp)
	n.waitScript("host", "setpriv -d", "Capability bounding set: [^\n]*setuid")
	n.waitScript("host", `HOME=/home/app chroot --userspec app / sh -ec 'cd; git init -q; git status; git -c alias.id=!id id'`, "No commits yet.*"+isApp)
	n.script("host", "busybox ln -s /dev/stderr /error.log; chown app /error.log")
	n.waitScript("host", ": >/shared; setfacl -m u:app:rw /shared && stat -c %a /shared", "^664")
	n.wantFailure("host", "/usr/bin/python3 -c 'import os; os.setuid(1000); os.setuid(0)'")
}

func testUserOptions(t *testing.T, n *node) {
	for args, want := range map[string]string{
		"-u app servers sudo id -un":                                                                          "root\n",
		"-u app --security-opt no-new-privileges servers sudo id -un":                                         "sudo: ",
		"--cap-drop ALL --cap-add SETUID --cap-add SETGID servers setpriv --reuid app id -un":                 "app\n",
		"--label ovnd.users=None servers busybox start-stop-daemon -S -c app -n none -a /usr/bin/id -- -un":   "root\n",
		"servers chroot --userspec app / stat -c %U /www":                                                     "app\n",
		"servers chroot --userspec app / sudo busybox ping -c 1 127.0.0.1":                                    "1 packets received",
		"--cap-drop NET_RAW servers chroot --userspec app / sudo busybox ping -c 1 127.0.0.1":                 "permission denied",
		"--cap-add NET_ADMIN servers chroot --userspec app / sudo busybox ip address add 192.0.2.9/32 dev lo": "",
		"--label ovnd.users=many servers id":                                                                  `ovnd.users="many": want all, ids or none`,
	} {
		if r := n.run(strings.Fields("container run --rm " + args)...); !strings.Contains(r.stdout+r.stderr, want) || want == "" && r.code != 0 {
			t.Errorf("%s: %+v, want %q", args, r, want)
		}
	}
	if r := n.run("service", "create", "--label", "ovnd.users=many", "servers"); !strings.Contains(r.stderr, "want all, ids or none") {
		t.Errorf("a service with a wrong label: %+v", r)
	}
}
