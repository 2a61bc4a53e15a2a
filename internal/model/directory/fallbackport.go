package directory

import "math"

// StandIns returns the ports that a node may open instead of a published port that it
// may not bind, such as those below 1024 without root. For 80 they are 8080, 18080 and
// 28080. The node uses the first one that is free and not published by a service.
func StandIns(published uint16) []uint16 {
	ports := make([]uint16, 0, 3)
	for _, offset := range []int{8000, 18000, 28000} {
		if port := int(published) + offset; port <= math.MaxUint16 {
			ports = append(ports, uint16(port))
		}
	}
	return ports
}
