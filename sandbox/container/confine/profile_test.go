package confine

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/elastic/go-seccomp-bpf/arch"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container"
)

// offArgs is the offset of the arguments in struct seccomp_data.
const offArgs = 16

// decide runs a filter for a system call, as the kernel does.
func decide(t *testing.T, f container.Filter, call string, args ...uint64) int {
	t.Helper()
	info, err := arch.GetInfo("")
	if err != nil {
		t.Fatal(err)
	}
	program := make([]bpf.Instruction, len(f))
	for i, in := range f {
		program[i] = bpf.RawInstruction{Op: in.Code, Jt: in.Jt, Jf: in.Jf, K: in.K}.Disassemble()
	}
	vm, err := bpf.NewVM(program)
	if err != nil {
		t.Fatal(err)
	}
	// The VM reads words in network byte order, and the kernel its own.
	data := binary.BigEndian.AppendUint32(nil, uint32(info.SyscallNames[call]))
	data = binary.BigEndian.AppendUint32(data, uint32(info.ID))
	data = append(data, make([]byte, 8+6*8)...)
	for i, a := range args {
		binary.BigEndian.PutUint32(data[offArgs+8*i:], uint32(a))
		binary.BigEndian.PutUint32(data[offArgs+8*i+4:], uint32(a>>32))
	}
	result, err := vm.Run(data)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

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
	refuse := func(errno int) int { return unix.SECCOMP_RET_ERRNO | errno }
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
		if got := decide(t, c.Filters[1], tt.call, tt.arg); got != tt.want {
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
