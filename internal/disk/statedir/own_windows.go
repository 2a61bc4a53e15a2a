package statedir

// isPrivate is true, because each user has a directory for temporary files of their own.
func isPrivate(string) bool { return true }

func isWritable(string) bool { return true }
