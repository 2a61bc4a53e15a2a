package confine

import (
	"encoding/binary"
	"encoding/json"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	profile "github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

const allow = unix.SECCOMP_RET_ALLOW

func refuse(errno unix.Errno) int { return unix.SECCOMP_RET_ERRNO | int(errno) }

// A kernel runs a filter for the calls of one ABI.
type kernel struct {
	t   *testing.T
	vm  *bpf.VM
	abi seccomp.ABI
}

func newKernel(t *testing.T, f container.Filter, abi seccomp.ABI) kernel {
	t.Helper()
	program := make([]bpf.Instruction, len(f))
	for i, in := range f {
		program[i] = bpf.RawInstruction{Op: in.Code, Jt: in.Jt, Jf: in.Jf, K: in.K}.Disassemble()
	}
	vm, err := bpf.NewVM(program)
	if err != nil {
		t.Fatal(err)
	}
	return kernel{t, vm, abi}
}

func (k kernel) call(name string, args ...uint64) int {
	return k.decide(abiTables[k.abi].calls.SyscallNames[name], args...)
}

func (k kernel) decide(number int, args ...uint64) int {
	info := abiTables[k.abi].calls
	// This is struct seccomp_data. The VM reads words in network byte order, and the kernel in its own.
	data := make([]byte, 64)
	binary.BigEndian.PutUint32(data, uint32(number|info.SeccompMask))
	binary.BigEndian.PutUint32(data[4:], uint32(info.ID))
	for i, a := range args {
		binary.BigEndian.PutUint64(data[16+8*i:], a<<32|a>>32)
	}
	result, err := k.vm.Run(data)
	if err != nil {
		k.t.Fatal(err)
	}
	return result
}

// dockerProfileOf returns the profile that Docker uses on a machine with another CPU.
func dockerProfileOf(t *testing.T, goarch string, capabilities []string) *specs.LinuxSeccomp {
	t.Helper()
	all := profile.DefaultProfile()
	text, err := json.Marshal(all)
	if err != nil {
		t.Fatal(err)
	}
	here, there := `"`+runtime.GOARCH+`"`, `"`+goarch+`"`
	p, err := profile.LoadProfile(strings.NewReplacer(here, there, there, here).Replace(string(text)), specWith(capabilities))
	if err != nil {
		t.Fatal(err)
	}
	native := abiTables[seccomp.ABIsOf(goarch)[0]].name
	i := slices.IndexFunc(all.ArchMap, func(a profile.Architecture) bool { return a.Arch == native })
	p.Architectures = append(all.ArchMap[i].SubArches, native)
	return p
}

// matches evaluates the conditions of a profile's entry.
func matches(entry specs.LinuxSyscall, abi seccomp.ABI, args []uint64) bool {
	return !slices.ContainsFunc(entry.Args, func(c specs.LinuxSeccompArg) bool {
		a, v := args[c.Index], c.Value
		if abi.Is32Bit() {
			a, v = a&math.MaxUint32, v&math.MaxUint32
		}
		return !map[specs.LinuxSeccompOperator]bool{
			specs.OpEqualTo: a == v, specs.OpNotEqual: a != v, specs.OpLessThan: a < v, specs.OpLessEqual: a <= v,
			specs.OpGreaterThan: a > v, specs.OpGreaterEqual: a >= v, specs.OpMaskedEqual: a&v == c.ValueTwo&v,
		}[c.Op]
	})
}

// dockerVerdict reads the result of a call from the entries that name it.
func dockerVerdict(entries []specs.LinuxSyscall, abi seccomp.ABI, name string, arg uint64) int {
	i := slices.IndexFunc(entries, func(e specs.LinuxSyscall) bool { return matches(e, abi, []uint64{arg}) })
	switch {
	case (name == "unshare" || name == "clone") && arg == unix.CLONE_NEWUSER: // besides setns, the one difference
		return allow
	case name == "open_tree_attr": // newer than the profile
		return refuse(unix.ENOSYS)
	case i < 0:
		return refuse(unix.EPERM)
	case entries[i].Action == specs.ActAllow:
		return allow
	}
	return refuse(unix.Errno(*entries[i].ErrnoRet))
}

// neverAllowed are the calls that Docker refuses whatever the capabilities are. Any other call that the profile does
// not name has two names.
const neverAllowed = `_sysctl add_key afs_syscall arch_specific_syscall bdflush break create_module ftime get_kernel_syms get_tls getpmsg gtty idle
	io_uring_enter io_uring_register io_uring_setup kexec_file_load kexec_load keyctl lock migrate_pages move_pages mpx nfsservctl nice oldfstat oldlstat
	oldolduname oldstat olduname open_tree_attr pciconfig_iobase pciconfig_read pciconfig_write pivot_root prof profil putpmsg query_module readdir
	request_key security sgetmask sigaction signal sigpending sigsuspend ssetmask stty swapoff swapon sysfs tuxcall ulimit uselib userfaultfd usr26 usr32
	ustat vm86 vm86old vserver`

// TestDockerProfile holds the filter of each architecture against Docker's profile, call by call, on any machine.
func TestDockerProfile(t *testing.T) {
	for _, goarch := range []string{"amd64", "arm64"} {
		for set, capabilities := range map[string][]string{"none": nil, "default": defaultCapabilities, "all": container.Capabilities} {
			p, abis := dockerProfileOf(t, goarch, capabilities), seccomp.ABIsOf(goarch)
			filter, err := dockerFilter(p, abis)
			if err != nil || len(p.Architectures) != len(abis) {
				t.Fatalf("%s with %v: %v", goarch, p.Architectures, err)
			}
			for _, abi := range abis {
				t.Run(abiTables[abi].calls.Name+"/"+set, func(t *testing.T) { compareCalls(t, newKernel(t, filter, abi), p, set == "all") })
			}
		}
	}
}

func compareCalls(t *testing.T, k kernel, p *specs.LinuxSeccomp, allCapabilities bool) {
	args := []uint64{unix.CLONE_NEWUSER, unix.CLONE_NEWUSER | unix.CLONE_NEWNET, unix.CLONE_NEWNS, 0x20008, math.MaxUint32, 1<<32 | unix.AF_VSOCK, 1<<32 | unix.AF_INET}
	for family := range uint64(64) {
		args = append(args, family)
	}
	for number, name := range abiTables[k.abi].calls.SyscallNumbers {
		if k.abi == seccomp.ARM64 && number == 79 {
			name = "newfstatat" // as the kernel's headers call it
		}
		entries := slices.DeleteFunc(slices.Clone(p.Syscalls), func(e specs.LinuxSyscall) bool { return !slices.Contains(e.Names, name) })
		if allCapabilities && len(entries) == 0 && !slices.Contains(strings.Fields(neverAllowed), name) {
			t.Errorf("the profile does not name %s (%d): add it to profileNames or neverAllowed", name, number)
		}
		for _, arg := range args {
			if got, want := k.decide(number, arg), dockerVerdict(entries, k.abi, name, arg); got != want {
				t.Errorf("%s(%#x): %#x, want %#x", name, arg, got, want)
				break
			}
		}
	}
	for _, number := range []int{500, 999, -1} {
		if got := k.decide(number); got != refuse(unix.ENOSYS) {
			t.Errorf("unknown call %d: %#x", number, got)
		}
	}
}

func TestUnknownCallOfDocker(t *testing.T) {
	p := dockerProfileOf(t, runtime.GOARCH, nil)
	p.Syscalls[0].Names = append(p.Syscalls[0].Names, "nosuch")
	if _, err := dockerFilter(p, seccomp.ABIs()); err == nil || !strings.Contains(err.Error(), "nosuch") {
		t.Errorf("%v", err)
	}
}

// TestRandomProfiles covers each operator, with values around the border between an argument's halves.
func TestRandomProfiles(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	value := func() uint64 { return random.Uint64N(3)<<32 | random.Uint64N(3) }
	ops := []specs.LinuxSeccompOperator{specs.OpEqualTo, specs.OpNotEqual, specs.OpLessThan, specs.OpLessEqual, specs.OpGreaterThan, specs.OpGreaterEqual, specs.OpMaskedEqual}
	names := []string{"read", "write", "close"}
	for range 100 {
		p := &specs.LinuxSeccomp{DefaultAction: specs.ActErrno, DefaultErrnoRet: new(uint(0)), Architectures: []specs.Arch{specs.ArchX86, specs.ArchX32}}
		for n := range random.UintN(60) {
			entry := specs.LinuxSyscall{Names: []string{names[random.IntN(3)]}, Action: specs.ActErrno, ErrnoRet: new(n + 1)}
			for _, index := range random.Perm(6)[:1+random.IntN(6)] {
				entry.Args = append(entry.Args, specs.LinuxSeccompArg{Index: uint(index), Op: ops[random.IntN(len(ops))], Value: value(), ValueTwo: value()})
			}
			p.Syscalls = append(p.Syscalls, entry)
		}
		abis := seccomp.ABIsOf("amd64")
		filter, err := userFilter(p, abis)
		if err != nil {
			t.Fatal(err)
		}
		k := newKernel(t, filter, abis[random.IntN(len(abis))])
		for range 200 {
			name, args := names[random.IntN(3)], []uint64{value(), value(), value(), value(), value(), value()}
			first := slices.IndexFunc(p.Syscalls, func(e specs.LinuxSyscall) bool { return e.Names[0] == name && matches(e, k.abi, args) })
			if got := k.call(name, args...); got != refuse(unix.Errno(first+1)) {
				t.Fatalf("%s(%#x): %#x, want entry %d of %+v", name, args, got, first, p.Syscalls)
			}
		}
	}
}
