package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// sshServerScript runs sshd as the node's user, who is the only one in /etc/passwd.
const sshServerScript = `mount --bind "$1/passwd" /etc/passwd &&
exec unshare -U --map-user=1000 --map-group=1000 "$2" -D -e -f "$1/sshd_config"`

// serveSSH starts sshd on the server, with ovnd in ~/.local/bin and as the first "docker" in PATH. The
// laptop gets an ssh that logs in there as "me".
func serveSSH(t *testing.T, server, laptop *node) {
	t.Helper()
	sshd, ssh := lab.Program(t, "sshd", "/usr/sbin/sshd"), lab.Program(t, "ssh")
	home, away := filepath.Dir(server.stateDir), filepath.Dir(laptop.stateDir)
	server.mustShell(`ssh-keygen -q -t ed25519 -N '' -f "$1/host" && ssh-keygen -q -t ed25519 -N '' -f "$2/key" &&
		mkdir -p "$1/.local/bin" "$1/links" "$2/bin" && ln -s "$3" "$1/.local/bin/ovnd" && ln -s "$3" "$1/links/docker" &&
		echo "* $(cat "$1/host.pub")" >"$2/known_hosts"`, home, away, ovndPath)
	for path, text := range map[string]string{
		home + "/passwd": "me:x:1000:1000::" + home + ":/bin/sh\n",
		home + "/sshd_config": fmt.Sprintf("ListenAddress %s:2222\nHostKey %[2]s/host\nAuthorizedKeysFile %[3]s/key.pub\n"+
			"StrictModes no\nPidFile none\nSetEnv PATH=%[2]s/links:/usr/bin:/bin\n", server.addr, home, away),
		away + "/config": fmt.Sprintf("IdentityFile %s/key\nIdentitiesOnly yes\nIdentityAgent none\nUserKnownHostsFile %[1]s/known_hosts\n"+
			"BatchMode yes\nKexAlgorithms curve25519-sha256\n", away),
		away + "/bin/ssh": fmt.Sprintf("#!/bin/sh\nexec unshare -Ur %s -F %s/config \"$@\"\n", ssh, away), // ssh needs a known user
	} {
		if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	laptop.env = append(laptop.env, "PATH="+away+"/bin:"+os.Getenv("PATH"))
	server.attend(exec.Command("unshare", "-m", "sh", "-c", sshServerScript, "sh", home, sshd)).waitOutput("Server listening")
}

// mustShell runs a script as the lab's root.
func (n *node) mustShell(script string, args ...string) {
	n.t.Helper()
	if r := n.resultOf(exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...)); r.code != 0 {
		n.t.Fatalf("%s: %+v", script, r)
	}
}

// A laptop manages a swarm via a real sshd, whose sessions lack the node's XDG_RUNTIME_DIR.
func TestManageBySSH(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	needsOrdinaryUser(t, "its default node is that of the machine")
	server, laptop := newNode(t, hosts[0], "server", addrs[0]), newNode(t, hosts[1], "laptop", addrs[1])
	serveSSH(t, server, laptop)
	host := "ssh://me@" + addrs[0] + ":2222"
	laptop.env = append(laptop.env, "OVND_HOST="+host)
	laptop.mustRefuse("Is it running?", "service", "ls")

	server.env = []string{"OVND_STATE_DIR=", "XDG_STATE_HOME=", "XDG_RUNTIME_DIR=" + filepath.Dir(server.stateDir)}
	server.start("up", "--foreground", "--hostname", "server", "--advertise-addr", server.addr)
	server.must("status", "--wait=3m")
	t.Cleanup(server.down)

	stack := "services:\n  app:\n    image: host\n    command: [sh, -c, 'echo from-the-task; exec sleep 1000']\n" +
		"    deploy: {placement: {constraints: [node.role==worker]}}\n"
	newNode(t, hosts[2], "worker", addrs[2]).up(server.joinArgs()...)
	if r := laptop.runWith(strings.NewReader(stack), "stack", "deploy", "-c", "-", "shop"); r.code != 0 {
		t.Fatalf("stack deploy: %+v", r)
	}
	server.waitMentions("from-the-task", "service", "logs", "shop_app")
	laptop.mustPrint("from-the-task", "service", "logs", "shop_app")
	if r := laptop.runWith(strings.NewReader("typed"), "exec", "-i", "shop_app.1", "sh", "-c", "cat; exit 3"); r.stdout != "typed" || r.code != 3 {
		t.Errorf("exec: %+v", r)
	}
	laptop.mustPrint("VERDICT", "flows")
	laptop.mustPrint("ovnd up --join OVNDINV-", "invite", "create", "carol", "--network", "shop_default")
	laptop.mustPrint("server", "status", "--format", "{{.Hostname}}")
	laptop.mustRefuse("only on the machine", "forward", "9000", "app:80")
	laptop.mustRefuse("ssh has to log in", "-H", "ssh://other@"+addrs[0]+":2222", "invite", "ls")

	t.Run("Docker's CLI", func(t *testing.T) {
		laptop := laptop.of(t)
		laptop.exe = lab.Program(t, "docker")
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if r := laptop.resultOf(laptop.command(ctx, "-H", host, "service", "ls")); !strings.Contains(r.stdout, "shop_app") {
			t.Errorf("docker service ls: %+v", r)
		}
		server.of(t).mustShell(`ln -sf /bin/false "$1/links/docker" &&
			sed -i "s|^|restrict,command=\"$1/.local/bin/ovnd system dial-stdio\" |" "$2/key.pub"`,
			filepath.Dir(server.stateDir), filepath.Dir(laptop.stateDir))
		if r := laptop.resultOf(laptop.command(ctx, "-H", host, "service", "ls")); !strings.Contains(r.stdout, "shop_app") {
			t.Errorf("docker service ls with a forced command: %+v", r)
		}
	})
}

// mustPrint runs a command that must succeed and print text.
func (n *node) mustPrint(text string, args ...string) {
	n.t.Helper()
	if r := n.run(args...); r.code != 0 || !strings.Contains(r.stdout+r.stderr, text) {
		n.t.Errorf("ovnd %s: %+v\nwant success and %q", strings.Join(args, " "), r, text)
	}
}

// mustRefuse runs a command that must fail with text on standard error.
func (n *node) mustRefuse(text string, args ...string) {
	n.t.Helper()
	if r := n.run(args...); r.code == 0 || !strings.Contains(r.stderr, text) {
		n.t.Errorf("ovnd %s: %+v\nwant a failure with %q", strings.Join(args, " "), r, text)
	}
}
