package proxy

// userCheckLimit is empty: Linux names the user of each socket.
func userCheckLimit() string { return "" }
