package proxy

import "golang.org/x/sys/windows"

// isThisUser reports whether a process runs under this process's user.
func isThisUser(pid uint32) bool {
	process, err := windows.OpenProcess(windows.PROCESS_QUERY_LIMITED_INFORMATION, false, pid)
	if err != nil {
		return false
	}
	defer func() { _ = windows.CloseHandle(process) }()
	var token windows.Token
	if windows.OpenProcessToken(process, windows.TOKEN_QUERY, &token) != nil {
		return false
	}
	defer func() { _ = token.Close() }()
	theirs, err := token.GetTokenUser()
	if err != nil {
		return false
	}
	ours, err := windows.GetCurrentProcessToken().GetTokenUser()
	return err == nil && ours.User.Sid.Equals(theirs.User.Sid)
}

// admitsUnlisted is false, and userCheckLimit empty: Windows lists the sockets of all users.
func admitsUnlisted() bool   { return false }
func userCheckLimit() string { return "" }
