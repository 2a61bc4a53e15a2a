package connect

import (
	"regexp"
	"strings"
)

// riskyNames are patterns of variables that make a loader, shell, runtime or build tool run other code,
// or change which files, proxies and certificates programs use. Their values are meant for a container,
// and whoever may update a service must not thereby get a developer's machine.
var riskyNames = []string{
	// Search paths, directories and options, of whichever tool: CLASSPATH, JAVA_HOME, GRADLE_OPTS, CFLAGS.
	`[^_]*(PATH|HOME|FLAGS|OPTS?)`, `.*_(HOME|OPTS|OPTIONS|PRELOAD|ASKPASS|PAGER|EDITOR|WRAPPER|PROXY)`,
	`.*(LIBRARY|LOAD|MODULES?|PLUGINS?|INCLUDE|CONFIG|EXEC|CLASS|PROFILER)_?(PATH|DIR)S?(_32|_64)?`,
	// Loaders and the C library.
	`(LD|DYLD|GLIBC|MALLOC|GCONV|GTK|GIO|GDK|QT|LIBGL|OPENSSL|SASL|KRB5)_.*`, `HOSTALIASES|LOCALDOMAIN|TZDIR|TERMINFO.*|TERMCAP|GSS_MECH_CONFIG`,
	// Shells and their helpers.
	`(BASH|ZSH|FISH|XDG|SUDO|SSH|DBUS)_.*`, `ENV|SHELL|IFS|PS[0-4]|PROMPT.*|ZDOTDIR|GLOBIGNORE|EXECIGNORE|HISTFILE|INPUTRC|(OLD)?PWD|TMPDIR|TMP|TEMP`,
	`EDITOR|VISUAL|(MAN)?PAGER|BROWSER|LESS.*|(G?VIM|EX)INIT|VIM(RUNTIME)?|(WAYLAND_)?DISPLAY|XAUTHORITY`,
	// Windows.
	`COMSPEC|PATHEXT|SYSTEM(ROOT|DRIVE)|WINDIR|(LOCAL)?APPDATA|(ALLUSERS|USER)PROFILE|HOMEDRIVE|(COMMON)?PROGRAM(FILES|DATA|W6432).*|__.*`,
	// Runtimes and their package managers.
	`(_?PYTHON|PERL|RUBY|LUA|TCL|MSBUILD).*`, `(PIP|PIPENV|UV|POETRY|CONDA|PYENV|PYTEST|COVERAGE|GUNICORN_CMD|VIRTUAL)_.*`,
	`NODE_(PATH|REPL.*|EXTRA_CA_CERTS|TLS.*|COMPILE_CACHE|V8_COVERAGE|REDIRECT_WARNINGS|GYP.*|ICU_DATA)`,
	`(NPM|PNPM|YARN|COREPACK|NVM|BUN|DENO|TS_NODE|TSX|ESBUILD|ELECTRON|GEM|BUNDLE|BUNDLER|RBENV|PHP_INI|COMPOSER|XDEBUG)_.*`, `PHPRC|COMPOSER|(DESTDIR|PREFIX)`,
	`(_?JAVA|JDK|JVM|MAVEN|MVNW|GRADLE|SBT|ANT|DOTNET|COMPLUS|CORECLR|COR|MONO|NUGET|ERL|ELIXIR|MIX|HEX|JULIA|R)_.*`, `JAVACMD|ASPNETCORE_HOSTINGSTARTUP.*`,
	// Compilers and build tools.
	`GO(ROOT|ENV|BIN|PROXY|TOOLCHAIN|WORK|AUTH|VCS|PRIVATE|INSECURE|SUMDB|NO(SUMDB|PROXY)|TMPDIR|.*CACHE.*)`, `(CGO|CARGO|RUSTUP|CMAKE|CCACHE|PKG_CONFIG)_.*`,
	`RUSTC.*|RUSTDOC|GCCGO|CC|CXX|CPP|FC|AR|AS|LD|MAKE|MAKEFILES|PKG_CONFIG|CONFIG_(SITE|SHELL)|DEVELOPER_DIR|SDKROOT|(COMPILER|GCC_EXEC)_.*`,
	// Tools that run programs or reach other systems.
	`(GIT|DOCKER|COMPOSE|BUILDKIT|OVND)_.*`, `KUBECONFIG|AWS_(CONFIG|SHARED_CREDENTIALS)_FILE|GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES|(CVS|RSYNC)_RSH|WGETRC|PSQLRC|NETRC`,
	`SSL_CERT_(FILE|DIR)|.*_CA_BUNDLE|SSLKEYLOGFILE`,
}

// harmlessNames are exceptions to riskyNames that applications often have.
var harmlessNames = []string{
	`PYTHON(UNBUFFERED|DONTWRITEBYTECODE|HASHSEED|FAULTHANDLER|UTF8)`, `.*_(VERSION|ENVIRONMENT)|MIX_ENV|GIT_(COMMIT|SHA|BRANCH|TAG|REV|REVISION|HASH)`,
	`(TRUST|TRUSTED|BEHIND|REVERSE)_PROXY`,
}

// harmlessEnv returns a service's variables without the risky ones, and the names of those.
func harmlessEnv(env []string) (kept, left []string) {
	oneOf := func(patterns ...string) *regexp.Regexp {
		return regexp.MustCompile(`^(?i:` + strings.Join(patterns, "|") + `)$`) // Windows and npm ignore the case
	}
	plain, risky, harmless := regexp.MustCompile(`^[A-Za-z0-9_.:-]+$`), oneOf(riskyNames...), oneOf(harmlessNames...)
	for _, kv := range env {
		name, value, isSet := strings.Cut(kv, "=")
		isFunction := strings.HasPrefix(value, "() {") // of an old bash
		switch {
		case !isSet:
		case !plain.MatchString(name), isFunction, risky.MatchString(name) && !harmless.MatchString(name):
			left = append(left, name)
		default:
			kept = append(kept, kv)
		}
	}
	return kept, left
}
