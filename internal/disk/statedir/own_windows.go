package statedir

// IsOwn is false, because ovnd does not read a directory's owner on this system.
func IsOwn(string) bool { return false }

// isPrivate is true, because each user has a directory for temporary files of their own.
func isPrivate(string) bool { return true }

func isWritable(string) bool { return true }
