"""Generators of cases, by API."""

from .acls import Acls
from .configs import Configs
from .features import Features
from .quotas import Quotas
from .scram import Scram
from .topics import Topics

GENERATORS = [Configs, Configs, Configs, Quotas, Acls, Scram, Features, Topics, Topics]
