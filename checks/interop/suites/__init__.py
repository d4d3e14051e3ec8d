"""One module for each suite."""

from .attack import AttackSuite
from .batches import BatchesSuite
from .broker import BrokerSuite
from .clients import ClientsSuite
from .containers import ContainersSuite
from .crashed_brokers import CrashedBrokersSuite
from .crashes import CrashesSuite
from .diverged_logs import DivergedLogsSuite
from .drains import DrainsSuite
from .files import FilesSuite
from .flood import FloodSuite
from .kubernetes import KubernetesSuite
from .kubernetes_tenants import KubernetesTenantsSuite
from .linearizability import LinearizabilitySuite
from .lost_disks import LostDisksSuite
from .malformed import MalformedSuite
from .mixed import MixedSuite
from .monitoring import MonitoringSuite
from .operators import OperatorsSuite
from .power_failures import PowerFailuresSuite
from .rebalance import RebalanceSuite
from .records import RecordsSuite
from .recovery import RecoverySuite
from .secure_guides import SecureGuidesSuite
from .security import SecuritySuite
from .site_files import SiteFilesSuite
from .static import StaticSuite
from .status_page import StatusPageSuite
from .store_level import StoreLevelSuite
from .takeover import TakeoverSuite
from .tenant_limits import TenantLimitsSuite
from .tools import ToolsSuite
from .torture import TortureSuite
from .upgrades import UpgradesSuite
from .verdicts import VerdictsSuite

SUITES = [
    BrokerSuite, MixedSuite, DivergedLogsSuite, RecoverySuite, ClientsSuite, MalformedSuite, FloodSuite,
    ToolsSuite, OperatorsSuite, CrashesSuite, CrashedBrokersSuite, StaticSuite, SecuritySuite, ContainersSuite,
    RecordsSuite, RebalanceSuite, MonitoringSuite, StatusPageSuite, VerdictsSuite, FilesSuite, TortureSuite,
    AttackSuite, BatchesSuite, LinearizabilitySuite, UpgradesSuite, SiteFilesSuite, KubernetesSuite,
    KubernetesTenantsSuite, TakeoverSuite, LostDisksSuite, PowerFailuresSuite, DrainsSuite, TenantLimitsSuite,
    SecureGuidesSuite, StoreLevelSuite,
]  # fmt: skip
