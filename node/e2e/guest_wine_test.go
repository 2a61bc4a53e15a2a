package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestWine runs the Windows program under Wine, as a guest of a manager on Linux. Wine makes every user an
// administrator and has no firewall, so this shows nothing about rights or speed.
func TestWine(t *testing.T) {
	tier.Full(t) // building for Windows takes minutes
	t.Parallel()
	l := newLaptop(t, ovndPath)
	w := newWine(t, l.node)
	l.ovnd, l.user = w.build("github.com/ovnd/ovnd/cmd/ovnd"), w.build("./testdata/userprogram")
	l.launch = w.command
	l.boot = func(args ...string) { l.prints("", l.ovnd, append([]string{"up"}, args...)...) }
	run := subtests(t, l.node, l.manager)
	for _, pkg := range []string{
		"internal/disk/atomicfile", "internal/disk/statedir", "internal/host/localsock", "internal/guest/daemon", "netstack/proxy",
		"internal/guest/endpoint/sessions", "cmd/ovnd/internal/background",
	} {
		run("tests of "+pkg, func(t *testing.T) {
			exe := filepath.Join(w.dir, filepath.Base(pkg)+".test.exe")
			gocmd.Run(t, windowsEnv, "test", "-c", "-vet=off", "-overlay", w.overlay, "-o", exe, "github.com/ovnd/ovnd/"+pkg)
			l.prints("--- PASS", exe, "-test.v")
		})
	}
	l.scenario(t)
	run("what only Windows has", func(t *testing.T) { w.peculiarities(t, l) })
}

// peculiarities checks the state directory, the user of a connection, the PAC file's language, and the
// commands that differ on Windows.
func (w *wine) peculiarities(t *testing.T, l *laptop) {
	l.boot("--join", l.manager.must("invite", "create", "-q", "dave", "--network", "staging", "--replace", "web"), "--proxy", "1080")
	s := l.state()
	if !strings.HasSuffix(s.StateDir, `\AppData\Local\ovnd`) {
		t.Errorf("state directory %s, want one below %%LocalAppData%%", s.StateDir)
	}
	if info, err := os.Stat(w.stateDir()); err != nil || info.Mode().Perm()&0o007 != 0 { // Wine turns the ACL into the mode
		t.Errorf("state directory: %+v, %v, want it closed to others", info, err)
	}
	// Windows knows no user of curl, which is a program of Linux.
	forward := l.session("forward", "9000", "web:80")
	if r := l.program(nil, "curl", "-sS", "--noproxy", "*", "http://127.0.0.1:9000/"); r.code == 0 {
		t.Errorf("forward serves an unknown user: %+v", r)
	}
	forward.waitOutput("does not belong to a process of this user")
	if r := l.curl("http://"+proxyAt, "http://web/", "-w", "%{http_code}"); !strings.HasSuffix(r.stdout, "407") {
		t.Errorf("proxy for an unknown user: %+v, want 407", r)
	}
	pac := l.program(nil, "curl", "-fsS", "--noproxy", "*", s.Proxies[0].PAC).stdout
	script := filepath.Join(w.dir, "pac.js")
	w.write(script, pac+`WScript.Echo(FindProxyForURL("", "web") + ", " + FindProxyForURL("", "example.com"));`)
	l.prints("PROXY 127.0.0.1:1080, DIRECT", "cscript", "//nologo", "Z:"+script)
	l.prints("$Env:HTTP_PROXY", l.ovnd, "env")
	l.prints("Register-ArgumentCompleter", l.ovnd, "completion", "powershell")
	l.prints("windows", l.ovnd, "version")
	l.prints("dave", l.ovnd, "doctor")
	w.replaceByCommand(l)
	l.prints("stopped", l.ovnd, "down")
}

// replaceByCommand checks that a server below cmd gets the service's variables, and ends with `run`. It
// gets no clients: Wine names no process for a listening TCP socket.
func (w *wine) replaceByCommand(l *laptop) {
	server := "Z:" + strings.ReplaceAll(l.user, "/", `\`)
	s := l.attend(l.launch(l.ovnd, "run", "--replace", "web", "--", "cmd", "/c", server+" serve 127.0.0.1:80 %COLOUR%-page"))
	s.waitOutput("serving")
	l.prints("blue-page", l.user, "get", "http://127.0.0.1/")
	s.process.Kill()
	eventually.NoError(l.t, "the server has ended", func() error {
		if r := l.program(nil, "curl", "-sS", "--noproxy", "*", "http://127.0.0.1/"); r.code == 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

var windowsEnv = []string{"GOOS=windows", "GOARCH=amd64", "CGO_ENABLED=0"}

// A wine is a Wine prefix whose server runs on a node's machine.
type wine struct {
	t                    *testing.T
	loader, dir, overlay string
}

func newWine(t *testing.T, n *node) *wine {
	t.Helper()
	w := &wine{t: t, loader: lab.Program(t, "/usr/lib/wine/wine64", "wine64"), dir: t.TempDir()}
	server := lab.Program(t, "/usr/lib/wine/wineserver64", "/usr/lib/wine/wineserver", "wineserver")
	w.overlay = w.tool("../../tools/wine-overlay.sh", w.dir)
	if err := os.Mkdir(w.prefix(), 0o700); err != nil {
		t.Fatal(err)
	}
	// One server for all commands, and the system's services with it, so that none inherits a command's pipes.
	inPrefix := func(args ...string) *exec.Cmd {
		cmd := exec.Command(server, args...)
		cmd.Env = w.env()
		return cmd
	}
	if err := n.host.Start(inPrefix("--persistent")).Wait(); err != nil {
		t.Fatalf("wineserver: %v", err)
	}
	t.Cleanup(func() {
		if log, err := os.ReadFile(filepath.Join(w.stateDir(), "ovnd.log")); err == nil && t.Failed() {
			t.Logf("log of the Windows daemon:\n%s", log)
		}
		_ = inPrefix("--kill").Run() // only this prefix's processes
		_ = inPrefix("--wait").Run()
	})
	for _, args := range [][]string{{"wineboot", "--init"}, {"winecfg", "-v", "win10"}} {
		if err := n.host.Start(w.command(args[0], args[1:]...)).Wait(); err != nil {
			t.Fatalf("%s: %v", args, err)
		}
	}
	w.addProcessPrng()
	return w
}

func (w *wine) prefix() string { return filepath.Join(w.dir, "prefix") }

// stateDir returns the daemon's default state directory, as a path of Linux.
func (w *wine) stateDir() string {
	found, _ := filepath.Glob(filepath.Join(w.prefix(), "drive_c/users/*/AppData/Local/ovnd")) // the pattern is valid
	return strings.Join(found, " ")
}

func (w *wine) env() []string {
	return []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + w.dir, "XDG_RUNTIME_DIR=" + w.dir, "WINEPREFIX=" + w.prefix(),
		"WINEDEBUG=-all", "WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe=",
	}
}

// command returns a Windows command. All run in the test's user namespace: Wine finds the process of a
// socket in /proc.
func (w *wine) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(w.loader, append([]string{program}, args...)...)
	cmd.Dir, cmd.Env = w.dir, w.env()
	return cmd
}

// addProcessPrng adds a DLL with the one function that Go needs and Wine 8 lacks.
func (w *wine) addProcessPrng() {
	w.t.Helper()
	dll := filepath.Join(w.prefix(), "drive_c/windows/system32/bcryptprimitives.dll")
	if _, err := os.Stat(dll); err == nil {
		return
	}
	exports, empty := filepath.Join(w.dir, "prng.def"), filepath.Join(w.dir, "empty.o")
	w.write(exports, "LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
	w.tool(lab.Program(w.t, "x86_64-w64-mingw32-as"), "-o", empty, os.DevNull)
	w.tool(lab.Program(w.t, "x86_64-w64-mingw32-ld"), "--shared", "-e", "0", "-s", "-o", dll, empty, exports)
}

// build builds a package for Windows, and returns the program's path.
func (w *wine) build(pkg string) string {
	w.t.Helper()
	exe := filepath.Join(w.dir, filepath.Base(pkg)+".exe")
	gocmd.Run(w.t, windowsEnv, "build", "-overlay", w.overlay, "-ldflags", "-s -w", "-o", exe, pkg)
	return exe
}

// tool runs a program of Linux, and returns its output.
func (w *wine) tool(name string, args ...string) string {
	w.t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		w.t.Fatalf("%s: %v\n%s", name, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (w *wine) write(path, text string) {
	w.t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
}
