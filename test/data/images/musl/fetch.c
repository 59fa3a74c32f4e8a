// `fetch HOST PORT [PATH]` prints the response to an HTTP GET. It resolves HOST with musl's getaddrinfo, like every
// program in an Alpine image; musl treats search domains and `ndots` differently from glibc.
#include <netdb.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

int main(int argc, char **argv) {
    if (argc < 3) {
        fputs("usage: fetch HOST PORT [PATH]\n", stderr);
        return 2;
    }
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    int error = getaddrinfo(argv[1], argv[2], &hints, &found);
    if (error) {
        fprintf(stderr, "%s: %s\n", argv[1], gai_strerror(error));
        return 1;
    }
    int server = socket(found->ai_family, found->ai_socktype, found->ai_protocol);
    if (server < 0 || connect(server, found->ai_addr, found->ai_addrlen) < 0) {
        perror(argv[1]);
        return 1;
    }
    dprintf(server, "GET %s HTTP/1.0\r\nHost: %s\r\n\r\n", argc > 3 ? argv[3] : "/", argv[1]);
    char buffer[4096];
    ssize_t length;
    while ((length = read(server, buffer, sizeof buffer)) > 0) {
        fwrite(buffer, 1, length, stdout);
    }
    return length < 0;
}
