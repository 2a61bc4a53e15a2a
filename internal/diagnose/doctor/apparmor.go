//go:build linux

package doctor

import (
	"fmt"
	"regexp"
	"strings"
)

// appArmorRemedy returns the command that lets one program create user namespaces, also after a reboot.
func appArmorRemedy(program string) string {
	unusual := regexp.MustCompile(`[^\w/.-]`)
	name := strings.ReplaceAll(unusual.ReplaceAllString(strings.TrimLeft(program, "/."), "_"), "/", ".")
	// Neither the shell nor AppArmor may interpret the path. To AppArmor "?" is any byte.
	pattern := unusual.ReplaceAllStringFunc(program, func(s string) string { return strings.Repeat("?", len(s)) })
	return fmt.Sprintf("echo 'abi <abi/4.0>, profile %[1]s %[2]s flags=(unconfined) { userns, }' | sudo tee /etc/apparmor.d/%[1]s && sudo apparmor_parser -r /etc/apparmor.d/%[1]s",
		name, pattern)
}
