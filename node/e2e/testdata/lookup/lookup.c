// Looks up all its arguments at once with getaddrinfo(3), and prints a line "NAME ADDRESS" for each address.
// The prefix "4:" or "6:" asks for one family.
#include <netdb.h>
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

static void *look_up(void *arg) {
	const char *name = arg;
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *list;
	if (name[1] == ':') {
		hints.ai_family = name[0] == '4' ? AF_INET : AF_INET6;
		name += 2;
	}
	if (getaddrinfo(name, NULL, &hints, &list) != 0)
		return NULL;
	for (; list; list = list->ai_next) {
		char addr[64];
		getnameinfo(list->ai_addr, list->ai_addrlen, addr, sizeof addr, NULL, 0, NI_NUMERICHOST);
		printf("%s %s\n", (char *)arg, addr);
	}
	return NULL;
}

int main(int argc, char **argv) {
	pthread_t threads[argc];
	for (int i = 1; i < argc; i++) {
		if (pthread_create(&threads[i], NULL, look_up, argv[i]) != 0)
			return 1;
		usleep(1000); // a burst would overflow the name server's socket
	}
	for (int i = 1; i < argc; i++)
		pthread_join(threads[i], NULL);
	return 0;
}
