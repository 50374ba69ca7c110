"""Subscribes with paho on asyncio's `add_reader`, which reads one packet whenever the socket is readable.

usage: add_reader.py PORT CA --cert FILE --key FILE --version 3|5
"""

import argparse
import asyncio

import paho.mqtt.client as mqtt


async def main(options):
    loop = asyncio.get_running_loop()
    protocol = mqtt.MQTTv5 if options.version == 5 else mqtt.MQTTv311
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, f"reader-{options.version}", protocol=protocol)
    client.tls_set(options.ca, options.cert, options.key)
    client.on_socket_open = lambda client, data, sock: loop.add_reader(sock, client.loop_read)
    client.on_socket_register_write = lambda client, data, sock: loop.add_writer(sock, client.loop_write)
    client.on_socket_unregister_write = lambda client, data, sock: loop.remove_writer(sock)
    client.on_connect = lambda client, *more: client.subscribe("commands/#", qos=0)
    client.on_message = lambda client, data, message: print("message", message.payload.decode(), flush=True)
    # No PINGRESP makes the socket readable again.
    client.connect("localhost", options.port, keepalive=3600)
    await asyncio.Event().wait()


parser = argparse.ArgumentParser()
parser.add_argument("port", type=int)
parser.add_argument("ca")
parser.add_argument("--cert")
parser.add_argument("--key")
parser.add_argument("--version", type=int)
asyncio.run(main(parser.parse_args()))
