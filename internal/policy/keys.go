package policy

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/ovnd/ovnd/internal/label"
)

// CheckKeys refuses each label whose key differs from that of a rule, an allowlist or an audit only by invisible
// characters. Text that was copied from a web page can have such characters, and the label would have no effect.
func CheckKeys(labels map[string]string) error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		visible := strings.Map(keepVisible, key)
		protects := isRuleKey(visible) || hasStem(visible, label.Egress.Key) || visible == label.Audit.Key
		if protects && strings.ContainsFunc(strings.TrimSpace(key), isInvisible) {
			errs = append(errs, fmt.Errorf("label %+q has an invisible character in its key: type the key again, as %s", key, visible))
		}
	}
	return errors.Join(errs...)
}

func keepVisible(c rune) rune {
	if isInvisible(c) || c == ' ' {
		return -1
	}
	return c
}

// isInvisible is false for the ordinary space, which users see between other characters.
func isInvisible(c rune) bool {
	return c != ' ' && unicode.In(c, unicode.C, unicode.Z, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
}

// Subject returns one spelling for all keys of the allowlist, and for those of the rule for some ports. It returns ""
// for other keys.
func Subject(key string) string {
	if r, err := parseRule(key, ""); err == nil {
		return label.Allow.Key + r.Ports.String()
	}
	if isEgressLabel(key) {
		return label.Egress.Key
	}
	return ""
}
