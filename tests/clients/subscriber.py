"""A persistent subscriber on paho-mqtt that leaves reconnecting to the library. Prints each topic and payload.

usage: subscriber.py PORT CA VERSION ID FILTER tcp|websockets
"""

import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

port, ca, version, client_id, topic_filter, transport = sys.argv[1:]
api = [mqtt.CallbackAPIVersion.VERSION2] if hasattr(mqtt, "CallbackAPIVersion") else []
if version == "5":
    client = mqtt.Client(*api, client_id=client_id, protocol=mqtt.MQTTv5, transport=transport)
    properties = Properties(PacketTypes.CONNECT)
    properties.SessionExpiryInterval = 3600
    session = {"clean_start": False, "properties": properties}
else:
    client = mqtt.Client(*api, client_id=client_id, clean_session=False, transport=transport)
    session = {}
client.on_connect = lambda *_: client.subscribe(topic_filter, qos=1)
client.on_message = lambda _client, _data, message: print(message.topic, message.payload.decode(), flush=True)
client.tls_set(ca_certs=ca)
client.connect_async("localhost", int(port), **session)
client.loop_forever()
