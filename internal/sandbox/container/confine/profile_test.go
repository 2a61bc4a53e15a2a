package confine

import (
	"strings"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

func TestProfileOfUser(t *testing.T) {
	docker, err := Docker(nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	c, err := WithProfile(docker, `{"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 38, "syscalls": [
		{"names": ["read", "read", "nosuch"], "action": "SCMP_ACT_ALLOW"},
		{"names": ["mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 13},
		{"names": ["personality"], "action": "SCMP_ACT_ALLOW", "args": [{"index": 0, "value": 8, "op": "SCMP_CMP_EQ"}, {"index": 0, "value": 0, "op": "SCMP_CMP_EQ"}]},
		{"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}}
	]}`)
	if err != nil {
		t.Fatal(err)
	}
	k := newKernel(t, c.Filters[1], seccomp.ABIs()[0])
	for _, tt := range []struct {
		call string
		arg  uint64
		want int
	}{
		{"read", 0, unix.SECCOMP_RET_ALLOW},
		{"mkdirat", 0, refuse(13)},
		{"write", 0, refuse(38)},
		{"personality", 8, unix.SECCOMP_RET_ALLOW},
		{"personality", 0, unix.SECCOMP_RET_ALLOW},
		{"personality", 7, refuse(38)},
		{"mount", 0, refuse(38)},
		{"unshare", unix.CLONE_NEWUSER, unix.SECCOMP_RET_ALLOW},
	} {
		if got := k.call(tt.call, tt.arg); got != tt.want {
			t.Errorf("%s(%d): %#x, want %#x", tt.call, tt.arg, got, tt.want)
		}
	}
	for text, want := range map[string]string{
		"{": "Decoding seccomp profile failed",
		`{"defaultAction": "SCMP_ACT_NOTIFY", "syscalls": [{"names": ["read"], "action": "SCMP_ACT_ALLOW"}]}`: "action SCMP_ACT_NOTIFY is not supported",
	} {
		if _, err := WithProfile(docker, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

// A 32-bit program does not get around a user's profile.
func TestProfileOfUserFor32Bits(t *testing.T) {
	const connect, listen = 3, 4 // operations of socketcall(2)
	const kill = unix.SECCOMP_RET_KILL_PROCESS
	for listed, want := range map[specs.Arch][3]int{
		specs.ArchX86:    {refuse(unix.EPERM), refuse(unix.EPERM), allow},
		specs.ArchX86_64: {kill, kill, kill},
	} {
		filter, err := userFilter(&specs.LinuxSeccomp{
			DefaultAction: specs.ActAllow, Architectures: []specs.Arch{listed},
			Syscalls: []specs.LinuxSyscall{{Names: []string{"connect"}, Action: specs.ActErrno}},
		}, seccomp.ABIsOf("amd64"))
		if err != nil {
			t.Fatal(err)
		}
		k := newKernel(t, filter, seccomp.I386)
		if got := [3]int{k.call("connect"), k.call("socketcall", connect), k.call("socketcall", listen)}; got != want {
			t.Errorf("with %s: %#x, want %#x", listed, got, want)
		}
	}
}

// A process may join a user namespace, and no other kind. A profile that forbids that too does not kill for it.
func TestJoiningUserNamespaces(t *testing.T) {
	docker, err := Docker(nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	strict, err := WithProfile(docker, `{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["setns"], "action": "SCMP_ACT_KILL_PROCESS"}]}`)
	if err != nil {
		t.Fatal(err)
	}
	for filter, want := range map[*container.Filter][3]int{
		&docker.Filters[1]: {allow, refuse(unix.EPERM), refuse(unix.EPERM)},
		&strict.Filters[1]: {refuse(unix.EPERM), unix.SECCOMP_RET_KILL_PROCESS, unix.SECCOMP_RET_KILL_PROCESS},
	} {
		k := newKernel(t, *filter, seccomp.ABIs()[0])
		if got := [3]int{k.call("setns", 3, unix.CLONE_NEWUSER), k.call("setns", 3, unix.CLONE_NEWNET), k.call("setns", 3, 0)}; got != want {
			t.Errorf("got %#x, want %#x", got, want)
		}
	}
}
