//go:build !linux

package splice

// socketStatus knows nothing on this system: only a read or a write finds that a socket has failed.
func socketStatus(uintptr) Status { return Status{} }

func socketError(uintptr) error { return nil }
