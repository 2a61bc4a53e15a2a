package container_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// perlUsers has the functions for the scripts of TestOneUser. Perl asks the C library each time for $< and $>.
var perlUsers = `$| = 1;
sub show { open my $f, ">", "/file$$"; print join(" ", $<, $>, 0+$(, 0+$), (stat $f)[4], (stat "/proc/$$")[4]), "\n" }
sub drop { $) = "998 998"; $( = 998; syscall ` + strconv.Itoa(unix.SYS_SETUID) + `, 999 }
sub storm { my ($parent, $got, $wrong) = ($$, 0, 0); $SIG{USR1} = sub { $got++ };
	my $child = fork or do { select undef, undef, undef, 0.001 while kill "USR1", $parent; exit };
	while ($got < 100) { $wrong++ if $> != $_[0] || !exec("/none") && $! != 2 }
	kill "KILL", $child; print "$wrong wrong\n" }
`

// onEachKernel runs a test also as on a kernel whose signals interrupt the emulation.
func onEachKernel(t *testing.T, test func(*testing.T)) {
	t.Run("this kernel", test)
	t.Run("before 5.19", func(t *testing.T) { before519(t); test(t) })
}

func containerOf(layer string) sandbox.Container {
	return sandbox.Container{Root: container.Root{Layers: []string{layer}, Copy: true}}
}

// After setuid, getuid, a new file and /proc show one user. Each line has the real and effective user, the same for the
// group, and the owners of the file and of the process.
func TestOneUser(t *testing.T) {
	const root, redis = "0 0 0 0 0 0\n", "999 999 998 998 999 999\n"
	layer := rootOf(t, "sh", "id", "stat", "perl")
	copyFile(t, filepath.Join(layer, "usr/bin/id"), filepath.Join(layer, "usr/bin/id-of-root"))
	if err := os.Chmod(filepath.Join(layer, "usr/bin/id-of-root"), 0o755|fs.ModeSetuid); err != nil {
		t.Fatal(err)
	}
	cases := []struct{ name, perl, want string }{
		{"for good", `show; drop; show; $> = 0; show; system "stat -c %u /file$$"`, root + redis + redis + "999\n"},
		{"the parent stays root", `fork or do { drop; show; exit }; wait; show`, redis + root},
		{"after chroot", `chroot "/usr"; drop; print "$< ", (stat "/bin")[4], "\n"`, "999 999\n"},
		{"for a while", `$> = 999; show; fork or do { show; exit }; wait; $> = 0; show`, "0 999 0 0 0 0\n0 999 0 0 0 0\n" + root},
		{"only the group", `$( = 998; $) = "998 998"; show; exec "id -g"`, "0 0 998 998 0 0\n998\n"},
		{"set-user-ID program", `drop; system "id-of-root $_" for "-u", "-ru"; show`, "0\n999\n" + redis},
		{"processes of a user see each other", `my $other = open my $p, "-|"; $other or do { drop; print "up\n"; sleep 60; exit }; <$p>;
			drop; print readlink("/proc/$other/cwd"), "\n"; kill "KILL", $other`, "/\n"},
		{"no descriptor stays", `sub fds { opendir my $d, "/proc/self/fd"; join " ", readdir $d } my $was = fds; drop; print $was eq fds() ? "same" : fds`, "same"},
		{"signals", `storm 0; $> = 999; storm 999; $> = 0; drop; storm 999`, "0 wrong\n0 wrong\n0 wrong\n"},
		{"chown", `chown 999, 998, "/none" or print "$!\n"; open my $f, "<", "/dev/stdin"; print chown(999, 998, $f, "/dev/stdout", "/etc/passwd")`, "No such file or directory\n3"},
	}
	onEachKernel(t, func(t *testing.T) {
		script, want := "", ""
		for _, c := range cases {
			script += "echo '" + c.name + "'; perl -e '" + perlUsers + c.perl + "'\n"
			want += c.name + "\n" + c.want
		}
		if out := runTask(t, containerOf(layer), false, "exec 2>&1; "+script); out != want {
			t.Errorf("got:\n%s\nwant:\n%s", out, want)
		}
	})
}

// A process with threads or a debugger stays the user who owns its files. The programs that the former starts have the new user.
func TestOneUserWithThreads(t *testing.T) {
	for _, goarch := range []string{runtime.GOARCH, arch32} {
		t.Run(goarch, func(t *testing.T) {
			c := containerOf(probeLayer(t, goarch))
			onEachKernel(t, func(t *testing.T) {
				wantOutput(t, c, "probe drop /usr/bin/probe user", "user 0, file 0\nuser 7, file 7\n")
				wantOutput(t, c, "probe spawn /usr/bin/probe user", "user 7, file 7\nuser 0, file 0\n")
				wantOutput(t, c, "probe traced /usr/bin/probe drop /usr/bin/probe user", "user 0, file 0\nuser 0, file 0\n")
			})
		})
	}
}

// On a machine that forbids ptrace(2), processes stay root like their files.
func TestOneUserWithoutPtrace(t *testing.T) {
	layer := rootOf(t, "sh", "id", "perl")
	lab.FailCall(t, unix.SYS_PTRACE, 0, unix.EPERM)
	wantOutput(t, containerOf(layer), "perl -e '"+perlUsers+`drop; show; exec "id -u"'`, "0 0 0 0 0 0\n0\n")
}
