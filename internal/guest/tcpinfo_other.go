//go:build !linux

package guest

import "net"

func readTCPInfo(net.Conn) tcpInfo { return tcpInfo{} }
