#!/usr/bin/python3
"""Queues numbered QoS 1 messages for an offline persistent session, and checks later that all of them arrive.

  subscribe        creates the session
  publish A B      publishes the messages A to B - 1, and waits until all are acknowledged
  stream           publishes messages from 0 until standard input ends, and prints their count after each acknowledgement
  receive N        resumes the session, and fails unless the messages 0 to N - 1 arrive intact and in order
"""

import argparse
import collections
import queue
import random
import select
import sys

from paho.mqtt import client as mqtt

TOPIC = "backlog"
MESSAGE_BYTES = 100_000
IN_FLIGHT_MAX = 16
STREAM_INTERVAL_S = 0.2
TIMEOUT_S = 300


def payload(number: int) -> bytes:
    """Returns the message's number, followed by incompressible bytes that depend on it."""
    return number.to_bytes(8, "big") + random.Random(number).randbytes(MESSAGE_BYTES - 8)


def take(events: queue.Queue, what: str) -> object:
    try:
        return events.get(timeout=TIMEOUT_S)
    except queue.Empty:
        sys.exit(f"not within {TIMEOUT_S} s: {what}")


def connect(client: mqtt.Client, args: argparse.Namespace) -> bool:
    """Returns whether the server had a session for the client."""
    accepted: queue.Queue[bool] = queue.Queue()
    client.on_connect = lambda _client, _data, flags, code: code == 0 and accepted.put(flags["session present"])
    client.tls_set(args.root, args.certificate)
    # The server certificate names the Service, and this connects to its IP address.
    client.tls_insecure_set(True)
    client.reconnect_delay_set(1, 5)
    client.connect_async(args.address, args.port)
    client.loop_start()
    return bool(take(accepted, "the connection is accepted"))


def subscribe(client: mqtt.Client, args: argparse.Namespace) -> None:
    granted: queue.Queue[list[int]] = queue.Queue()
    client.on_subscribe = lambda _client, _data, _id, qos: granted.put(list(qos))
    connect(client, args)
    client.subscribe(TOPIC, qos=1)
    if take(granted, "SUBACK arrives") != [1]:
        sys.exit("the subscription was rejected")


def publish(client: mqtt.Client, args: argparse.Namespace) -> None:
    acknowledged: queue.Queue[int] = queue.Queue()
    client.on_publish = lambda _client, _data, packet_id: acknowledged.put(packet_id)
    connect(client, args)
    in_flight: collections.deque[int] = collections.deque()
    for number in range(*args.numbers):
        if len(in_flight) == IN_FLIGHT_MAX:
            take(acknowledged, f"message {in_flight.popleft()} is acknowledged")
        client.publish(TOPIC, payload(number), qos=1)
        in_flight.append(number)
    for number in in_flight:
        take(acknowledged, f"message {number} is acknowledged")


def stream(client: mqtt.Client, args: argparse.Namespace) -> None:
    acknowledged: queue.Queue[int] = queue.Queue()
    client.on_publish = lambda _client, _data, packet_id: acknowledged.put(packet_id)
    connect(client, args)
    count = 0
    while not select.select([sys.stdin], [], [], STREAM_INTERVAL_S)[0]:
        client.publish(TOPIC, payload(count), qos=1)
        take(acknowledged, f"message {count} is acknowledged")
        count += 1
        print(count, flush=True)


def receive(client: mqtt.Client, args: argparse.Namespace) -> None:
    received: queue.Queue[bytes] = queue.Queue()
    client.on_message = lambda _client, _data, message: received.put(message.payload)
    if not connect(client, args):
        sys.exit("the persistent session is lost")
    [count] = args.numbers
    expected = 0
    while expected < count:
        message = take(received, f"message {expected} of {count} arrives")
        number = int.from_bytes(message[:8], "big")
        if number > expected:
            sys.exit(f"message {number} arrived, but {expected} did not")
        if message != payload(number):
            sys.exit(f"message {number} is corrupt")
        # QoS 1 permits duplicates.
        expected = max(expected, number + 1)


def main() -> None:
    actions = {"subscribe": subscribe, "publish": publish, "stream": stream, "receive": receive}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, default=8883)
    parser.add_argument("address")
    parser.add_argument("root", metavar="ROOT.pem")
    parser.add_argument("certificate", metavar="CERTIFICATE.pem")
    parser.add_argument("action", choices=actions)
    parser.add_argument("numbers", type=int, nargs="*")
    args = parser.parse_args()
    is_publisher = args.action in ("publish", "stream")
    client = mqtt.Client("publisher" if is_publisher else "backend", clean_session=is_publisher)
    actions[args.action](client, args)
    client.disconnect()
    client.loop_stop()


if __name__ == "__main__":
    main()
