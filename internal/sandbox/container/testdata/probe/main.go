// Command probe makes the system calls that package users emulates, and prints what it sees. Tests build it for 64 and
// 32 bits. It has few imports, because each further architecture compiles them again.
package main

import (
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"
	"unsafe"
)

func main() {
	runtime.LockOSThread()
	map[string]func(){"limits": limits, "ids": ids, "signals": signals, "traced": traced, "random": random, "user": user, "drop": drop, "spawn": spawn}[os.Args[1]]()
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// limits runs as root of a container.
func limits() {
	must(os.WriteFile("/limits", nil, 0o644))
	must(syscall.Chown("/limits", 7, 8))
	must(syscall.Setuid(7))
	_, _, errno := syscall.Syscall(syscall.SYS_KEYCTL, 0, 0, 0)
	println("keyctl:", errno.Error())
}

// ids runs as root of a build step.
func ids() {
	must(os.WriteFile("/given", make([]byte, 12345), 0o640))
	var before, after syscall.Stat_t
	must(syscall.Stat("/given", &before)) // the kernel answers for root's files
	must(syscall.Chown("/given", 70000, 8))
	must(syscall.Stat("/given", &after))
	println("given to", after.Uid, after.Gid)
	after.Uid, after.Gid, after.Ctim = 0, 0, before.Ctim
	println("other fields stay:", after == before)

	must(syscall.Setgroups([]int{9}))
	must(syscall.Setgid(8))
	must(syscall.Setuid(70000))
	groups, err := syscall.Getgroups()
	must(err)
	println("running as", syscall.Getuid(), syscall.Getegid(), groups[0])
	fd, err := syscall.Open("/created", syscall.O_CREAT|syscall.O_WRONLY, 0o644)
	must(err)
	must(syscall.Fstat(fd, &after))
	println("created by", after.Uid)
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	must(err)
	peer, err := syscall.GetsockoptUcred(pair[0], syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	must(err)
	println("peer", peer.Uid)
}

// signals runs as another user than root in a build step, while signals arrive.
func signals() {
	rounds, err := strconv.Atoi(os.Args[2])
	must(err)
	dir, err := os.MkdirTemp("/", "")
	must(err)
	stop := interrupt(syscall.Gettid())
	failed := 0
	for i := range rounds {
		failed += create(dir + "/" + strconv.Itoa(i))
	}
	disableRestart()
	overwritten := 0
	for range rounds {
		if st := new(syscall.Stat_t); syscall.Stat(dir, st) != nil {
			*st = syscall.Stat_t{}
			time.Sleep(time.Millisecond) // a late write needs no longer
			if st.Ino != 0 {
				overwritten++
			}
		}
	}
	stop()
	print(strconv.Itoa(failed) + " calls failed, " + strconv.Itoa(overwritten) + " buffers were overwritten\n") // in one write
}

// create makes a file of each kind, and returns the number of errors and wrong owners.
func create(path string) (failed int) {
	fd, err := syscall.Open(path+"f", syscall.O_CREAT|syscall.O_EXCL|syscall.O_WRONLY, 0o644)
	_ = syscall.Close(fd)
	for kind, err := range map[string]error{"f": err, "d": syscall.Mkdir(path+"d", 0o755), "l": syscall.Symlink("x", path+"l"), "p": syscall.Mkfifo(path+"p", 0o644)} {
		var st syscall.Stat_t
		if err != nil || syscall.Lstat(path+kind, &st) != nil || int(st.Uid) != syscall.Getuid() {
			failed++
		}
	}
	return failed
}

// interrupt keeps sending signals to a thread, each after the last one has arrived.
func interrupt(thread int) (stop func()) {
	began := time.Now()
	for range 20 {
		syscall.Getuid()
	}
	pause := time.Since(began) / 2 // ten calls, however fast the machine is
	arrived, done := make(chan os.Signal, 1), make(chan struct{})
	signal.Notify(arrived, syscall.SIGUSR1)
	go func() {
		for {
			must(syscall.Tgkill(os.Getpid(), thread, syscall.SIGUSR1))
			select {
			case <-arrived:
			case <-time.After(time.Minute):
				panic("a signal was lost")
			}
			select {
			case <-done:
				return
			case <-time.After(pause):
			}
		}
	}()
	return func() { done <- struct{}{} }
}

// disableRestart clears SA_RESTART for the signal of interrupt.
func disableRestart() {
	const flags, restart = 1, 0x10000000
	var action [8]uintptr
	_, _, _ = syscall.RawSyscall6(syscall.SYS_RT_SIGACTION, uintptr(syscall.SIGUSR1), 0, uintptr(unsafe.Pointer(&action)), 8, 0, 0)
	action[flags] &^= restart
	_, _, _ = syscall.RawSyscall6(syscall.SYS_RT_SIGACTION, uintptr(syscall.SIGUSR1), uintptr(unsafe.Pointer(&action)), 0, 8, 0, 0)
}

// traced runs a program as a debugger does.
func traced() {
	pid, err := syscall.ForkExec(os.Args[2], os.Args[2:], &syscall.ProcAttr{Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Ptrace: true}})
	must(err)
	for {
		var status syscall.WaitStatus
		_, err := syscall.Wait4(pid, &status, 0, nil)
		must(err)
		if !status.Stopped() {
			os.Exit(status.ExitStatus())
		}
		must(syscall.PtraceCont(pid, 0))
	}
}

// user prints the process's user, and the owner of a new file.
func user() {
	f, err := os.CreateTemp("/", "")
	must(err)
	var st syscall.Stat_t
	must(syscall.Fstat(int(f.Fd()), &st))
	print("user " + strconv.Itoa(syscall.Geteuid()) + ", file " + strconv.Itoa(int(st.Uid)) + "\n")
}

// drop changes the user of all threads and executes a program, as gosu does.
func drop() {
	must(syscall.Setgid(8))
	must(syscall.Setuid(7))
	user()
	must(syscall.Exec(os.Args[2], os.Args[2:], nil))
}

// spawn runs a program as another user, in a child that shares this process's memory until then.
func spawn() {
	as := &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 7, Gid: 8}}
	pid, err := syscall.ForkExec(os.Args[2], os.Args[2:], &syscall.ProcAttr{Files: []uintptr{0, 1, 2}, Sys: as})
	must(err)
	_, err = syscall.Wait4(pid, nil, 0, nil)
	must(err)
	user()
}
