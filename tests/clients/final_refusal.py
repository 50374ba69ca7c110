"""Stays connected with gmqtt and its defaults. The library takes a refusal in CONNACK as final.

usage: final_refusal.py PORT CA --cert FILE --key FILE --version 3|5
"""

import argparse
import asyncio
import ssl

import gmqtt


async def main(options):
    tls = ssl.create_default_context(cafile=options.ca)
    tls.load_cert_chain(options.cert, options.key)
    client = gmqtt.Client(f"gmqtt-{options.version}")
    client.on_connect = lambda *more: print("accepted", flush=True)
    await client.connect("localhost", options.port, ssl=tls, version=5 if options.version == 5 else 4)
    await asyncio.Event().wait()


parser = argparse.ArgumentParser()
parser.add_argument("port", type=int)
parser.add_argument("ca")
parser.add_argument("--cert")
parser.add_argument("--key")
parser.add_argument("--version", type=int)
asyncio.run(main(parser.parse_args()))
