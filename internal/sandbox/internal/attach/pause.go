package attach

import (
	"errors"
	"runtime"

	"golang.org/x/sys/unix"
)

// Pause stops the first process of a ContainerNamespace until resume is called, so that
// the container's program does not start before the container is connected. The kernel
// resumes the process if this one ends.
func (n *Namespace) Pause() (resume func(), err error) {
	if n.pid == 0 {
		return nil, errors.New("no known process in this network namespace")
	}
	paused, done, resumed := make(chan error), make(chan struct{}), make(chan struct{})
	go func() {
		defer close(resumed)
		runtime.LockOSThread() // ptrace(2): a tracer is a thread
		defer runtime.UnlockOSThread()
		err := ptraceStop(n.pid)
		paused <- err
		if err == nil {
			<-done
			_ = unix.PtraceDetach(n.pid) // it may have been killed
		}
	}()
	if err := <-paused; err != nil {
		return nil, err
	}
	return func() {
		close(done)
		<-resumed
	}, nil
}

func ptraceStop(pid int) error {
	if err := unix.PtraceSeize(pid); err != nil {
		return err
	}
	if err := unix.PtraceInterrupt(pid); err != nil {
		return err
	}
	_, err := unix.Wait4(pid, nil, unix.WALL, nil)
	return err
}
