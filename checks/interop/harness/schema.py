"""Kafka's binary format, based on the message schemas in the jars of each release.

A message is a dict with the schema's field names, the first letter in lower case. Missing keys have the schema's
default. The code is independent of quorate's codec, so that it can find faults in it.
"""

import json
import struct
import uuid
import zipfile

ZERO_UUID = str(uuid.UUID(int=0))
_FIXED = {
    "bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "uint32": ">I", "int64": ">q",
    "float64": ">d",
}  # fmt: skip
_LENGTHS = {"string": ">h", "bytes": ">i", "records": ">i"}


class Versions:
    """A range such as `2+`, `1-3`, `4` or `none`."""

    def __init__(self, text):
        first, dash, last = (text or "none").partition("-")
        if first == "none":
            self.low, self.high = 1, 0
        elif first.endswith("+"):
            self.low, self.high = int(first[:-1]), 1 << 15
        else:
            self.low, self.high = int(first), int(last if dash else first)

    def __contains__(self, version):
        return self.low <= version <= self.high


class Reader:
    """A position in a byte string."""

    __slots__ = ("data", "at")

    def __init__(self, data, at=0):
        self.data = data
        self.at = at

    def fixed(self, layout):
        (value,) = struct.unpack_from(layout, self.data, self.at)
        self.at += struct.calcsize(layout)
        return value

    def uvarint(self):
        value = shift = 0
        while True:
            byte = self.data[self.at]
            self.at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    def varint(self):
        value = self.uvarint()
        return (value >> 1) ^ -(value & 1)

    def take(self, length):
        self.at += length
        return bytes(self.data[self.at - length : self.at])


def uvarint(value):
    """An unsigned varint as bytes."""
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


class Field:
    """A field of a message in one version."""

    def __init__(self, entry, version, flexible, structs):
        self.name = entry["name"][0].lower() + entry["name"][1:]
        if "flexibleVersions" in entry:
            flexible = version in Versions(entry["flexibleVersions"])
        self.flexible = flexible
        self.tag = int(entry["tag"]) if version in Versions(entry.get("taggedVersions")) else None
        self.type = entry["type"].removeprefix("[]")
        self.is_array = entry["type"].startswith("[]")
        self.struct = None
        if self.type not in _FIXED and self.type not in _LENGTHS and self.type != "uuid":
            self.struct = Struct(entry.get("fields") or structs[self.type], version, flexible, structs)
        self.nullable = version in Versions(entry.get("nullableVersions"))
        self.default = self._default(entry.get("default"))

    def _default(self, text):
        if text == "null":
            return None
        if self.is_array:
            return []
        if self.struct:
            return {}
        if self.type == "bool":
            return text in (True, "true")
        if self.type == "float64":
            return float(text or 0)
        if self.type in _FIXED:
            return int(str(text or 0), 0)
        return {"string": text or "", "uuid": ZERO_UUID}.get(self.type, b"")

    def write(self, value, out):
        if not self.is_array:
            return self._write_one(value, out)
        self._write_length(None if value is None else len(value), ">i", out)
        for item in value or ():
            self._write_one(item, out, in_array=True)

    def _write_length(self, length, layout, out):
        if self.flexible:
            out += uvarint(0 if length is None else length + 1)
        else:
            out += struct.pack(layout, -1 if length is None else length)

    def _write_one(self, value, out, in_array=False):
        if self.struct:
            if self.nullable and not in_array:
                out += b"\xff" if value is None else b"\x01"
                if value is None:
                    return
            self.struct.write(value, out)
        elif self.type == "uuid":
            out += uuid.UUID(value).bytes
        elif self.type in _FIXED:
            out += struct.pack(_FIXED[self.type], value)
        else:
            data = value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value
            self._write_length(None if data is None else len(data), _LENGTHS[self.type], out)
            out += data or b""

    def read(self, source):
        if not self.is_array:
            return self._read_one(source)
        length = self._read_length(source, ">i")
        return None if length is None else [self._read_one(source, in_array=True) for _ in range(length)]

    def _read_length(self, source, layout):
        length = source.uvarint() - 1 if self.flexible else source.fixed(layout)
        return None if length < 0 else length

    def _read_one(self, source, in_array=False):
        if self.struct:
            if self.nullable and not in_array and source.fixed(">b") < 0:
                return None
            return self.struct.read(source)
        if self.type == "uuid":
            return str(uuid.UUID(bytes=source.take(16)))
        if self.type in _FIXED:
            return source.fixed(_FIXED[self.type])
        length = self._read_length(source, _LENGTHS[self.type])
        if length is None:
            return None
        data = source.take(length)
        return data.decode("utf-8", "replace") if self.type == "string" else data


# The key of the tagged fields that Kafka's schemas lack: their bytes, by their tags.
EXTENSIONS = "extensions"


class Struct:
    """The fields of a message, or of a struct in it, in one version."""

    def __init__(self, entries, version, flexible, structs):
        self.flexible = flexible
        fields = [Field(e, version, flexible, structs) for e in entries if version in Versions(e["versions"])]
        self.fields = [field for field in fields if field.tag is None]
        self.tagged = {field.tag: field for field in fields if field.tag is not None}
        self.names = {field.name for field in fields}

    def write(self, value, out):
        if unknown := value.keys() - self.names - {EXTENSIONS}:
            raise ValueError(f"no field {', '.join(sorted(unknown))} in this version")
        for field in self.fields:
            field.write(value.get(field.name, field.default), out)
        if self.flexible:
            given = [(tag, f) for tag, f in sorted(self.tagged.items()) if value.get(f.name, f.default) != f.default]
            extensions = value.get(EXTENSIONS, {})
            out += uvarint(len(given) + len(extensions))
            for tag, field in given:
                data = bytearray()
                field.write(value[field.name], data)
                out += uvarint(tag) + uvarint(len(data)) + data
            for tag, data in sorted(extensions.items()):
                out += uvarint(tag) + uvarint(len(data)) + data

    def read(self, source):
        value = {field.name: field.read(source) for field in self.fields}
        if self.flexible:
            value.update((field.name, field.default) for field in self.tagged.values())
            for _ in range(source.uvarint()):
                tag, length = source.uvarint(), source.uvarint()
                data = source.take(length)
                if tag in self.tagged:
                    value[self.tagged[tag].name] = self.tagged[tag].read(Reader(data))
        return value


class Schemas:
    """The schemas of one release: requests and responses by API, metadata records by type."""

    def __init__(self, kafka):
        self.requests = {}
        self.responses = {}
        self.records = {}
        self.by_name = {}
        self._structs = {}
        for jar, folder in (("kafka-clients", "common/message/"), ("kafka-metadata", "common/metadata/")):
            with zipfile.ZipFile(kafka.home / "libs" / f"{jar}-{kafka.version}.jar") as archive:
                for name in archive.namelist():
                    if name.startswith(folder) and name.endswith(".json"):
                        self._add(_without_comments(archive.read(name).decode()))

    def _add(self, schema):
        kind, name = schema["type"], schema["name"]
        self.by_name[name] = schema
        if kind == "request":
            self.requests[name.removesuffix("Request")] = schema
        elif kind == "response":
            self.responses[name.removesuffix("Response")] = schema
        elif kind == "metadata":
            self.records[schema["apiKey"]] = schema

    def versions(self, api):
        """The first and the last version of an API."""
        versions = Versions(self.requests[api]["validVersions"])
        return versions.low, versions.high

    def request(self, api, version, body, correlation_id, client_id="verdicts"):
        """A request with its header, without the length prefix."""
        schema = self.requests[api]
        client = client_id.encode()
        out = bytearray(struct.pack(">hhih", schema["apiKey"], version, correlation_id, len(client)) + client)
        if self._flexible(schema, version):
            out += b"\0"
        self.struct(schema, version).write(body, out)
        return bytes(out)

    def response(self, api, version, data):
        """The body of a response, and the number of unread bytes."""
        schema = self.responses[api]
        source = Reader(data, 4)
        if self._flexible(schema, version) and api != "ApiVersions":
            assert source.uvarint() == 0, "a response header has no tagged fields"
        body = self.struct(schema, version).read(source)
        return body, len(data) - source.at

    def record(self, value):
        """A metadata record's name, version and fields."""
        source = Reader(value)
        frame, key, version = source.uvarint(), source.uvarint(), source.uvarint()
        assert frame == 1, f"frame version {frame}"
        schema = self.records[key]
        return schema["name"], version, self.struct(schema, version).read(source)

    @staticmethod
    def _flexible(schema, version):
        return version in Versions(schema["flexibleVersions"])

    def struct(self, schema, version):
        """The fields of a message in one version."""
        key = schema["name"], version
        if key not in self._structs:
            structs = {entry["name"]: entry["fields"] for entry in schema.get("commonStructs", ())}
            self._structs[key] = Struct(schema["fields"], version, self._flexible(schema, version), structs)
        return self._structs[key]


def _without_comments(text):
    """Parses a schema. Its comments are on lines of their own."""
    return json.loads("\n".join(line for line in text.splitlines() if not line.lstrip().startswith("//")))
