package sessions

import "net"

func listenPath(listen string) (net.Listener, error) {
	return nil, invalid("%s: ovnd opens no unix sockets on Windows: choose a port", listen)
}
