package netutil

import "io"

// WriteDatagram sends a datagram on a connected socket. A socket reports an ICMP error about an earlier
// datagram instead of sending the next one, so WriteDatagram tries twice.
func WriteDatagram(socket io.Writer, datagram []byte) error {
	_, err := socket.Write(datagram)
	if err != nil {
		_, err = socket.Write(datagram)
	}
	return err
}
