package users

import (
	"encoding/binary"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// none is the number of a call that an ABI lacks.
const none = ^uint32(0)

// numbers returns the numbers of the calls that the server answers or injects, on amd64, x32, i386, arm64 and ARM. For i386 and ARM they are the
// variants that C libraries use, such as chown32 and stat64. The calls with 16-bit IDs are not emulated.
var numbers = sync.OnceValue(func() map[string][seccomp.NumABIs]uint32 {
	return map[string][seccomp.NumABIs]uint32{
		"access":            {21, 21, 33, none, 33},
		"bind":              {49, 49, 361, 200, 282},
		"chmod":             {90, 90, 15, none, 15},
		"chown":             {92, 92, 212, none, 212},
		"close":             {3, 3, 6, 57, 6},
		"creat":             {85, 85, 8, none, 8},
		"execve":            {59, 520, 11, 221, 11},
		"execveat":          {322, 545, 358, 281, 387},
		"faccessat":         {269, 269, 307, 48, 334},
		"faccessat2":        {439, 439, 439, 439, 439},
		"fchmod":            {91, 91, 94, 52, 94},
		"fchmodat":          {268, 268, 306, 53, 333},
		"fchmodat2":         {452, 452, 452, 452, 452},
		"fchown":            {93, 93, 207, 55, 207},
		"fchownat":          {260, 260, 298, 54, 325},
		"fremovexattr":      {199, 199, 237, 16, 237},
		"fsetxattr":         {190, 190, 228, 7, 228},
		"fstat":             {5, 5, 197, 80, 197},
		"getegid":           {108, 108, 202, 177, 202},
		"geteuid":           {107, 107, 201, 175, 201},
		"getgid":            {104, 104, 200, 176, 200},
		"getgroups":         {115, 115, 205, 158, 205},
		"getresgid":         {120, 120, 211, 150, 211},
		"getresuid":         {118, 118, 209, 148, 209},
		"getsockopt":        {55, 542, 365, 209, 295},
		"getuid":            {102, 102, 199, 174, 199},
		"kill":              {62, 62, 37, 129, 37},
		"lchown":            {94, 94, 198, none, 198},
		"lremovexattr":      {198, 198, 236, 15, 236},
		"lsetxattr":         {189, 189, 227, 6, 227},
		"lstat":             {6, 6, 196, none, 196},
		"mkdir":             {83, 83, 39, none, 39},
		"mkdirat":           {258, 258, 296, 34, 323},
		"mknod":             {133, 133, 14, none, 14},
		"mknodat":           {259, 259, 297, 33, 324},
		"newfstatat":        {262, 262, 300, 79, 327},
		"open":              {2, 2, 5, none, 5},
		"openat":            {257, 257, 295, 56, 322},
		"openat2":           {437, 437, 437, 437, 437},
		"prctl":             {157, 157, 172, 167, 172},
		"prlimit64":         {302, 302, 340, 261, 369},
		"removexattr":       {197, 197, 235, 14, 235},
		"removexattrat":     {466, 466, 466, 466, 466},
		"rt_sigaction":      {13, 512, 174, 134, 174},
		"sched_getaffinity": {204, 204, 242, 123, 242},
		"set_tid_address":   {218, 218, 258, 96, 256},
		"setfsgid":          {123, 123, 216, 152, 216},
		"setfsuid":          {122, 122, 215, 151, 215},
		"setgid":            {106, 106, 214, 144, 214},
		"setgroups":         {116, 116, 206, 159, 206},
		"setns":             {308, 308, 346, 268, 375},
		"setregid":          {114, 114, 204, 143, 204},
		"setresgid":         {119, 119, 210, 149, 210},
		"setresuid":         {117, 117, 208, 147, 208},
		"setreuid":          {113, 113, 203, 145, 203},
		"setrlimit":         {160, 160, 75, 164, 75},
		"setuid":            {105, 105, 213, 146, 213},
		"setxattr":          {188, 188, 226, 5, 226},
		"setxattrat":        {463, 463, 463, 463, 463},
		"socket":            {41, 41, 359, 198, 281},
		"socketcall":        {none, none, 102, none, none},
		"stat":              {4, 4, 195, none, 195},
		"statx":             {332, 332, 383, 291, 397},
		"symlink":           {88, 88, 83, none, 83},
		"symlinkat":         {266, 266, 304, 36, 331},
	}
})

// A callID is a system call of an ABI.
type callID struct {
	abi    seccomp.ABI
	number uint32
}

// handlers returns the handlers of rules.
var handlers = sync.OnceValue(func() map[callID]handler {
	all := make(map[callID]handler)
	for _, r := range rules() {
		for _, abi := range seccomp.ABIs() {
			if r.handle != nil {
				all[callID{abi, numbers()[r.name][abi]}] = r.handle
			}
		}
	}
	return all
})

// encodeStat returns st as an ABI's struct stat, or struct stat64 for i386 and ARM.
func encodeStat(abi seccomp.ABI, st *unix.Stat_t) (b []byte) {
	if !abi.Is32Bit() {
		return bytesOf(st)
	}
	words := func(values ...uint32) {
		for _, v := range values {
			b = binary.NativeEndian.AppendUint32(b, v)
		}
	}
	long := func(v uint64) {
		if abi == seccomp.ARM && len(b)%8 != 0 { // i386 does not align these
			words(0)
		}
		b = binary.NativeEndian.AppendUint64(b, v)
	}
	long(st.Dev)
	words(0, uint32(st.Ino), st.Mode, uint32(st.Nlink), st.Uid, st.Gid)
	long(st.Rdev)
	words(0)
	long(uint64(st.Size))
	words(uint32(st.Blksize))
	long(uint64(st.Blocks))
	for _, t := range []unix.Timespec{st.Atim, st.Mtim, st.Ctim} {
		words(uint32(t.Sec), uint32(t.Nsec))
	}
	long(st.Ino)
	return b
}
