/* Preloaded into Chromium, which otherwise aborts requests with ERR_NETWORK_CHANGED whenever another test adds or
 * removes a network interface. Without a netlink socket, it assumes that the network is up and constant. */
#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol) {
    if (domain == AF_NETLINK && protocol == NETLINK_ROUTE) {
        errno = EAFNOSUPPORT;
        return -1;
    }
    return syscall(SYS_socket, domain, type, protocol);
}
