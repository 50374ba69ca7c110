#!/usr/bin/env python3
"""Devices that stay connected. Each publishes at QoS 1 to a topic to which it subscribes, and connects again when it is cut.

They are NAME-0, NAME-1, …, spread over the addresses; whoever is cut or not let in tries the next one. Lines of the output:
  connected ADDRESS ID SECONDS    since it was cut, or since the start
  cut ADDRESS ID TIME             Unix time in seconds
  lost ADDRESS ID NUMBER          that message was not acknowledged and delivered within 10 s, and the connection stood
"""
import argparse
import asyncio
import contextlib
import itertools
import ssl
import struct
import time

PORT = 8883
CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK = 0x10, 0x20, 0x30, 0x40, 0x82, 0x90
NO_PACKET = 0
AT_LEAST_ONCE, AGAIN = 0x02, 0x08
TIMEOUT_S = 10
PAUSE_S = 0.5
# More at a time would only wait for this program's processor.
CONNECTING_MAX = 50


def text(value):
    return struct.pack(">H", len(value)) + value.encode()


class Connection:
    """MQTT 3.1.1, as far as packets of less than 128 bytes need it."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    def send(self, kind, body):
        self.writer.write(bytes([kind, len(body)]) + body)

    async def receive(self):
        kind, length = await self.reader.readexactly(2)
        return kind, await self.reader.readexactly(length)


class Device:
    def __init__(self, client_id, args):
        self.client_id, self.args = client_id, args
        self.cut_at = time.monotonic()
        self.number = 0
        self.forget()

    def forget(self):
        """Nothing became of the last message yet."""
        self.is_sent = self.is_acknowledged = self.has_come = False

    def say(self, event, address, *more):
        print(event, address, self.client_id, *more, flush=True)

    async def run(self, addresses, tls, connecting):
        for address in itertools.cycle(addresses):
            writer = None
            try:
                async with connecting:
                    stream = asyncio.open_connection(address, PORT, ssl=tls, server_hostname=self.args.server_name)
                    reader, writer = await asyncio.wait_for(stream, TIMEOUT_S)
                    connection = Connection(reader, writer)
                    await asyncio.wait_for(self.begin(connection), TIMEOUT_S)
                self.say("connected", address, f"{time.monotonic() - self.cut_at:.1f}")
                await self.talk(connection, address)
            except (OSError, EOFError):
                await asyncio.sleep(PAUSE_S)
            finally:
                if writer:
                    writer.close()

    async def begin(self, connection):
        is_clean = not self.args.kept
        if is_clean:
            self.forget()
        keepalive = int(2 * self.args.every) + 30
        connection.send(CONNECT, text("MQTT") + struct.pack(">BBH", 4, 2 * is_clean, keepalive) + text(self.client_id))
        await self.receive(connection, CONNACK)
        connection.send(SUBSCRIBE, struct.pack(">H", 1) + text(self.client_id) + b"\1")
        await self.receive(connection, SUBACK)

    async def talk(self, connection, address):
        try:
            while True:
                try:
                    await asyncio.wait_for(self.exchange(connection), TIMEOUT_S)
                except TimeoutError:
                    self.say("lost", address, self.number)
                    raise
                # Reads meanwhile, so that a cut is noticed when it happens and not with the next message.
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self.args.every):
                        await self.receive(connection, NO_PACKET)
        finally:
            self.cut_at = time.monotonic()
            self.say("cut", address, int(time.time()))

    async def exchange(self, connection):
        """Publishes a message, unless an earlier connection did, until it is acknowledged and has come."""
        if not self.is_acknowledged:
            kind = PUBLISH | AT_LEAST_ONCE | (AGAIN if self.is_sent else 0)
            self.is_sent = True
            connection.send(kind, text(self.client_id) + struct.pack(">H", 1) + str(self.number).encode())
        while not (self.is_acknowledged and self.has_come):
            await self.receive(connection, PUBLISH if self.is_acknowledged else PUBACK)
        self.number += 1
        self.forget()

    async def receive(self, connection, awaited):
        """Packets up to one of this kind. Messages may come at any time, and again."""
        while True:
            kind, body = await connection.receive()
            if kind & 0xF0 == PUBLISH:
                rest = body[len(text(self.client_id)):]
                connection.send(PUBACK, rest[:2])
                self.has_come |= int(rest[2:]) == self.number
            elif kind == PUBACK:
                self.is_acknowledged = True
            elif kind == CONNACK and body[1] != 0:
                raise ConnectionError(f"refused with {body[1]}")
            if kind & 0xF0 == awaited & 0xF0:
                return


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kept", action="store_true", help="their sessions outlive connections, and no acknowledged message may be lost")
    parser.add_argument("--every", type=float, default=PAUSE_S, metavar="SECONDS", help="between two messages")
    parser.add_argument("--server-name", default="broker", help="in the server's certificate")
    parser.add_argument("count", type=int)
    parser.add_argument("name")
    parser.add_argument("root", metavar="ROOT.pem")
    parser.add_argument("certificate", metavar="CERTIFICATE.pem")
    parser.add_argument("address", nargs="+")
    args = parser.parse_args()
    tls = ssl.create_default_context(cafile=args.root)
    tls.load_cert_chain(args.certificate)
    # A system may prefer P-384, with which OpenSSL 3.0 limits this program to about 100 handshakes per second.
    tls.set_ecdh_curve("prime256v1")
    spread = [args.address[first:] + args.address[:first] for first in range(len(args.address))]
    devices = [Device(f"{args.name}-{number}", args) for number in range(args.count)]
    connecting = asyncio.Semaphore(CONNECTING_MAX)
    await asyncio.gather(
        *(device.run(spread[number % len(spread)], tls, connecting) for number, device in enumerate(devices)))


asyncio.run(main())
