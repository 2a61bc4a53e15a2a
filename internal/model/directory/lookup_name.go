package directory

import "strings"

// MaxNameLen is the length limit of a DNS name without its final dot, in bytes (RFC 1035, section 2.3.4).
const MaxNameLen = 253

// CanonicalName returns the form in which DNS names are compared: in lower case, and without the final dot.
func CanonicalName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }
