/*
 * Carries IP packets between network namespaces, as distant and faulty links would. Needs root.
 *
 * usage: forwarder NAMESPACE_FILE ADDRESS/PREFIX [NAMESPACE_FILE ADDRESS/PREFIX]...
 *
 * Each pair of arguments is a site, and sites are numbered from 0. The forwarder creates the TUN
 * device "wan" in each namespace, and prints "ready". The caller then routes traffic into the
 * devices. Each line of input concerns one direction of a link, and gets one line of output:
 *
 *   set FROM TO DELAY_SECONDS LOSS BYTES_PER_SECOND MTU    prints "ok"; a rate of 0 has no limit
 *   shake FROM TO JITTER_SECONDS OVERTAKING_SHARE          prints "ok"
 *   silence FROM TO PORT                                   prints "ok"; drops that TCP port, or none for 0
 *   count FROM TO                                          prints BYTES PACKETS DROPPED LATE
 *
 * The forwarder ends with its input, and its devices and their routes disappear with it.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <time.h>
#include <unistd.h>

#define SITES_MAX 8
#define PACKET_BYTES_MAX 1500
#define IN_FLIGHT_MAX 50000 /* Packets in one direction. */
#define READS_PER_TURN 64
#define BUFFER_SECONDS 0.1 /* The queue before a link that has a rate. */
#define LATE_SECONDS 0.01
#define SLEEP_SECONDS_MIN 0.0002 /* Packets that are due close together share a wake-up. */

struct packet {
    struct packet *next;
    double due;
    int length;
    char bytes[];
};

struct direction {
    double delay, loss, rate;
    double jitter, overtaking;
    int mtu, silent_port;

    struct packet *first, *last;
    int in_flight;
    double busy_until;

    long long bytes, packets, dropped, late;
};

struct site {
    int device;
    in_addr_t network, mask;
    struct direction to[SITES_MAX];
};

static struct site sites[SITES_MAX];
static int site_count;

static double now(void)
{
    struct timespec time;

    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void add_site(const char *namespace, const char *network)
{
    struct site *site = &sites[site_count++];
    char address[16];
    int prefix;

    if (sscanf(network, "%15[0-9.]/%d", address, &prefix) != 2 || prefix < 1 || prefix > 32 ||
        inet_pton(AF_INET, address, &site->network) != 1)
        errx(2, "%s is not a network such as 10.78.1.0/24", network);
    site->mask = htonl(~0u << (32 - prefix));

    int file = open(namespace, O_RDONLY);
    if (file < 0 || setns(file, CLONE_NEWNET) < 0)
        err(1, "cannot enter %s", namespace);
    close(file);

    struct ifreq request = { .ifr_name = "wan", .ifr_flags = IFF_TUN | IFF_NO_PI };
    site->device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (site->device < 0 || ioctl(site->device, TUNSETIFF, &request) < 0)
        err(1, "cannot create a TUN device in %s", namespace);

    for (int to = 0; to < SITES_MAX; to++)
        site->to[to].mtu = PACKET_BYTES_MAX;
}

static bool is_silenced(const struct direction *link, const struct iphdr *header)
{
    const struct tcphdr *tcp = (const void *)((const char *)header + 4 * header->ihl);

    return link->silent_port != 0 && header->protocol == IPPROTO_TCP &&
           (ntohs(tcp->source) == link->silent_port || ntohs(tcp->dest) == link->silent_port);
}

/* Keeps the packets in the order in which they are due. */
static void insert(struct direction *link, struct packet *packet)
{
    struct packet **place = &link->first;

    if (link->first != NULL && drand48() >= link->overtaking) {
        /* Packets keep their order when the delay shrinks. */
        packet->due = MAX(packet->due, link->last->due);
        place = &link->last->next;
    }
    while (*place != NULL && (*place)->due <= packet->due)
        place = &(*place)->next;

    packet->next = *place;
    *place = packet;
    if (packet->next == NULL)
        link->last = packet;
    link->in_flight++;
}

static void enqueue(struct direction *link, const void *bytes, int length)
{
    double sent = now();
    bool is_full = link->busy_until - sent > BUFFER_SECONDS || link->in_flight == IN_FLIGHT_MAX;

    /* No ICMP message reports an oversized packet, which is what makes the MTU a hole. */
    if (is_full || length > link->mtu || drand48() < link->loss || is_silenced(link, bytes)) {
        link->dropped++;
        return;
    }
    if (link->rate > 0)
        sent = link->busy_until = MAX(link->busy_until, sent) + length / link->rate;

    struct packet *packet = malloc(sizeof *packet + length);
    if (packet == NULL)
        err(1, "cannot hold a packet");
    double delay = link->delay + drand48() * link->jitter;
    *packet = (struct packet){ .due = sent + delay, .length = length };
    memcpy(packet->bytes, bytes, length);
    insert(link, packet);
}

static void receive(struct site *from)
{
    union {
        struct iphdr header;
        char bytes[PACKET_BYTES_MAX];
    } packet;

    for (int turn = 0; turn < READS_PER_TURN; turn++) {
        int length = read(from->device, &packet, sizeof packet);
        if (length < (int)sizeof packet.header)
            return;
        if (packet.header.version != 4)
            continue;

        for (int to = 0; to < site_count; to++)
            if ((packet.header.daddr & sites[to].mask) == sites[to].network)
                enqueue(&from->to[to], &packet, length);
    }
}

static void deliver_due(struct direction *link, int device)
{
    while (link->first != NULL && link->first->due <= now()) {
        struct packet *packet = link->first;

        if (write(device, packet->bytes, packet->length) == packet->length) {
            link->bytes += packet->length;
            link->packets++;
            link->late += now() - packet->due > LATE_SECONDS;
        } else {
            link->dropped++;
        }

        link->first = packet->next;
        link->in_flight--;
        free(packet);
    }
}

/* Delivers on every link, and returns the time until the next packet is due. */
static struct timespec deliver(void)
{
    double next = now() + 0.5;

    for (int from = 0; from < site_count; from++) {
        for (int to = 0; to < site_count; to++) {
            struct direction *link = &sites[from].to[to];

            deliver_due(link, sites[to].device);
            if (link->first != NULL)
                next = MIN(next, link->first->due);
        }
    }

    double seconds = next - now();
    return (struct timespec){ .tv_nsec = MAX(seconds, SLEEP_SECONDS_MIN) * 1e9 };
}

static void run_command(const char *line)
{
    char verb[8];
    int from, to, used;

    if (sscanf(line, "%7s %d %d%n", verb, &from, &to, &used) != 3 || MIN(from, to) < 0 ||
        MAX(from, to) >= site_count)
        errx(2, "no such link: %s", line);
    struct direction *link = &sites[from].to[to];

    if (strcmp(verb, "count") == 0)
        printf("%lld %lld %lld %lld\n", link->bytes, link->packets, link->dropped, link->late);
    else if (strcmp(verb, "set") == 0 && sscanf(line + used, "%lf %lf %lf %d", &link->delay,
                                                &link->loss, &link->rate, &link->mtu) == 4)
        puts("ok");
    else if (strcmp(verb, "shake") == 0 &&
             sscanf(line + used, "%lf %lf", &link->jitter, &link->overtaking) == 2)
        puts("ok");
    else if (strcmp(verb, "silence") == 0 && sscanf(line + used, "%d", &link->silent_port) == 1)
        puts("ok");
    else
        errx(2, "invalid command: %s", line);
}

int main(int count, char **arguments)
{
    struct pollfd inputs[1 + SITES_MAX] = { { .fd = STDIN_FILENO, .events = POLLIN } };

    if (count < 3 || count % 2 == 0 || count / 2 > SITES_MAX)
        errx(2, "expected 1 to %d pairs of NAMESPACE_FILE ADDRESS/PREFIX", SITES_MAX);
    for (int site = 0; site < count / 2; site++) {
        add_site(arguments[1 + 2 * site], arguments[2 + 2 * site]);
        inputs[1 + site] = (struct pollfd){ .fd = sites[site].device, .events = POLLIN };
    }

    /* A busy machine must not look like a slow link. */
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){ .sched_priority = 1 }) < 0)
        warn("running without real-time priority");
    srand48(getpid());

    /* A buffer would hide a second command from ppoll. */
    setvbuf(stdin, NULL, _IONBF, 0);
    setvbuf(stdout, NULL, _IOLBF, 0);
    puts("ready");

    for (;;) {
        struct timespec timeout = deliver();
        if (ppoll(inputs, 1 + site_count, &timeout, NULL) < 0)
            err(1, "cannot wait for packets");

        for (int site = 0; site < site_count; site++) {
            if (inputs[1 + site].revents & POLLERR)
                errx(1, "the device of site %d is gone", site);
            if (inputs[1 + site].revents & POLLIN)
                receive(&sites[site]);
        }

        if (inputs[0].revents) {
            char line[256];
            if (fgets(line, sizeof line, stdin) == NULL)
                return 0;
            run_command(line);
        }
    }
}
