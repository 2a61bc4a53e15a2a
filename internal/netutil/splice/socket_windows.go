package splice

import "net"

// socketReader returns nil: Windows needs the buffer when a read begins.
func socketReader(net.Conn) reader { return nil }
