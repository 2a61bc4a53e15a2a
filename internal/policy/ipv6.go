package policy

const (
	// LabelIPv6 is "false" on a service whose tasks go without IPv6.
	LabelIPv6 = "ovnd.ipv6"
	// EngineLabelIPv6 is "true" on all of ovnd's nodes. Only 0.12 reads it.
	EngineLabelIPv6 = "ovnd.ipv6-label"
)

// AllowsIPv6 reports whether a service's labels let its tasks have IPv6. With an error, it returns true.
func AllowsIPv6(labels map[string]string) (bool, error) { return boolLabel(labels, LabelIPv6, true) }
