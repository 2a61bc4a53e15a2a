// Package ovnet connects a Go program to the networks of an ovnd swarm. The program becomes a guest,
// without a daemon, privileges or files, on Linux, macOS and Windows.
//
// A manager creates the invitation:
//
//	ovnd invite create -q ci --network staging_default --expires 7d
//
// The program joins with it, and then dials and listens as with package net:
//
//	n, err := ovnet.Join(ctx, ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")})
//	if err != nil {
//		return err
//	}
//	defer n.Close()
//	db, err := n.DialContext(ctx, "tcp", "db:5432")
//	l, err := n.Listen("tcp", "api:80") // the name "api" on the network
//
// # Connections
//
// Connections have deadlines, cancellation and half-close (a CloseWrite method). Errors are
// *[net.OpError] values that match [net.ErrClosed], [os.ErrDeadlineExceeded], *[net.DNSError] and
// syscall.ECONNREFUSED as usual, the last also on Windows. Connections outlive a change of the
// machine's network and a restart of the manager.
//
// Only the invited networks can be reached, and only over IPv4. Other names do not resolve, so a
// typing error never leads to a machine outside.
//
// # In the caller's process
//
// A process can have any number of guests. The package changes nothing global, and logs only to
// [Config.Log]. It opens one TCP connection to a manager, via HTTPS_PROXY if necessary, and one UDP
// socket. TCP/IP runs in the process, on gVisor's network stack.
package ovnet
