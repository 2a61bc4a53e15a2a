package main

import (
	"os"
	"strconv"
	"syscall"
	"unsafe"
)

// random makes a seeded sequence of calls as root of a build step, while signals arrive. It prints each call's result,
// and the owner and mode of its file.
//
// It leaves out what the emulation is known to answer in another way:
//   - Permissions are not enforced, so it makes no call that a file's mode or owner would refuse, except for access and chown.
//   - Devices are not created, and sockets belong to their directory's owner.
//   - IDs belong to a process, not to a thread.
func random() {
	seed, err := strconv.ParseUint(os.Args[2], 10, 64)
	must(err)
	syscall.Umask(0)
	must(os.MkdirAll("/work/common", 0o777))
	must(os.Chdir("/work"))
	must(syscall.Chown("common", 5, 6))
	must(syscall.Chmod("common", 0o2777))
	defer interrupt(syscall.Gettid())()
	s := sequence{state: seed}
	for range 1500 {
		path := s.path()
		call, err := s.call(path)
		if err != nil {
			call += ": " + err.Error()
		}
		var st syscall.Stat_t
		_ = syscall.Lstat(path, &st)
		_, _ = os.Stdout.WriteString("as" + numbers(syscall.Getuid(), syscall.Geteuid(), syscall.Getgid(), syscall.Getegid()) + " " + call + "; " +
			path + " has" + numbers(int(st.Uid), int(st.Gid)) + " " + strconv.FormatUint(uint64(st.Mode), 8) + "\n")
	}
}

func numbers(list ...int) (text string) {
	for _, n := range list {
		text += " " + strconv.Itoa(n)
	}
	return text
}

type sequence struct{ state uint64 }

func (s *sequence) below(n int) int {
	s.state = s.state*6364136223846793005 + 1442695040888963407
	return int(s.state>>33) % n
}

func (s *sequence) path() string {
	return []string{"/work/", "common/"}[s.below(2)] + strconv.Itoa(s.below(5))
}

func (s *sequence) id() int { return []int{-1, 0, 5, 6, 7}[s.below(5)] }

func (s *sequence) mode() uint32 {
	return []uint32{0o600, 0o640, 0o664, 0o755, 0o444, 0o750}[s.below(6)]
}

func (s *sequence) call(path string) (name string, err error) {
	const write, sysOpenat2 = syscall.O_CREAT | syscall.O_WRONLY, 437
	other, a, b, mode := s.path(), s.id(), s.id(), s.mode()
	var st syscall.Stat_t
	exists := syscall.Stat(path, &st) == nil
	isFile := exists && st.Mode&syscall.S_IFMT == syscall.S_IFREG
	isOwn := isFile && int(st.Uid) == syscall.Geteuid()
	switch kind := s.below(20); {
	case kind == 0 && !exists: // perhaps through a dangling link
		return "open", closed(syscall.Open(path, write, mode))
	case kind == 1:
		how, name, cwd := [3]uint64{write | syscall.O_EXCL, uint64(mode)}, append([]byte(path), 0), -100
		fd, _, errno := syscall.Syscall6(sysOpenat2, uintptr(cwd), uintptr(unsafe.Pointer(&name[0])), uintptr(unsafe.Pointer(&how)), 24, 0, 0)
		return "openat2", closed(int(fd), errorOf(errno))
	case kind == 2:
		return "mkdir", syscall.Mkdir(path, 0o777)
	case kind == 3:
		return "symlink " + other, syscall.Symlink(other, path)
	case kind == 4:
		return "mkfifo", syscall.Mkfifo(path, mode)
	case kind == 5 && syscall.Geteuid() == 0:
		return "link " + other, syscall.Link(other, path)
	case kind == 6:
		return "rename " + other, syscall.Rename(other, path)
	case kind == 7:
		return "copy " + other, copyAttributes(other, path)
	case kind == 8:
		return "chown" + numbers(a, b), syscall.Chown(path, a, b)
	case kind == 9:
		return "lchown" + numbers(a, b), syscall.Lchown(path, a, b)
	case kind == 10 && isOwn:
		return "chmod", syscall.Chmod(path, mode|syscall.S_ISUID)
	case kind == 11, kind == 12:
		wanted := s.below(8)
		return "access" + numbers(wanted), syscall.Access(path, uint32(wanted))
	case kind == 13, kind == 14: // the saved ID stays root
		return "setresuid" + numbers(a, b), setIDs(syscall.SYS_SETRESUID, a, b, -1)
	case kind == 15:
		return "setregid" + numbers(a, b), setIDs(syscall.SYS_SETREGID, a, b, 0)
	case kind == 16 && a >= 0:
		group := uint32(a)
		_, _, errno := syscall.Syscall(syscall.SYS_SETGROUPS, 1, uintptr(unsafe.Pointer(&group)), 0)
		return "setgroups" + numbers(a), errorOf(errno)
	case kind == 17 && syscall.Geteuid() != 0:
		return "setuid" + numbers(a), setIDs(syscall.SYS_SETUID, a, 0, 0)
	}
	return "remove", os.Remove(path)
}

func setIDs(call uintptr, a, b, c int) error {
	_, _, errno := syscall.Syscall(call, uintptr(a), uintptr(b), uintptr(c))
	return errorOf(errno)
}

func errorOf(errno syscall.Errno) error {
	if errno == 0 {
		return nil
	}
	return errno
}

func closed(fd int, err error) error {
	if err != nil {
		return err
	}
	return syscall.Close(fd)
}

// copyAttributes creates a file with the extended attributes of another, as Python's shutil.copy2 does.
func copyAttributes(from, to string) error {
	if err := closed(syscall.Open(to, syscall.O_CREAT|syscall.O_EXCL, 0o666)); err != nil {
		return err
	}
	names, value := make([]byte, 1024), make([]byte, 1024)
	size, _ := syscall.Listxattr(from, names)
	for start, end := 0, 0; end < size; end++ {
		if names[end] == 0 {
			name := string(names[start:end])
			n, _ := syscall.Getxattr(from, name, value)
			_ = syscall.Setxattr(to, name, value[:max(n, 0)], 0)
			start = end + 1
		}
	}
	return nil
}
