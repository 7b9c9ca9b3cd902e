"""Values that JSON has no type for."""

from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest
from conftest import received
from pydantic import BaseModel, Field, TypeAdapter

import bruit
from bruit.testing import Node


class Currency(Enum):
    EURO = "EUR"


class Customer(BaseModel):
    first_order: date = Field(alias="firstOrder")


@dataclass(slots=True)
class Order:
    id: UUID
    total: Decimal
    currency: Currency
    placed: datetime
    customers: list[Customer]


def test_typed_values_arrive_as_plain_json_and_can_be_read_back(bruit_node: Node) -> None:
    customer = Customer(firstOrder=date(2020, 2, 29))
    order = Order(UUID(int=17), Decimal("0.10"), Currency.EURO, datetime(2027, 1, 2, tzinfo=timezone.utc), [customer])
    bruit_node.client.publish("orders", order)
    bruit_node.client.publish_many("orders", [customer])

    first, second = received(bruit_node)
    assert first.json() == {
        "id": "00000000-0000-0000-0000-000000000011",
        "total": "0.10",
        "currency": "EUR",
        "placed": "2027-01-02T00:00:00+00:00",
        "customers": [{"firstOrder": "2020-02-29"}],
    }
    assert TypeAdapter(Order).validate_json(first.body) == order
    assert Customer.model_validate_json(second.body) == customer


@pytest.mark.parametrize(("value", "why"), [(datetime(2027, 1, 2), "time zone"), (Order, "type"), (Customer, "type")])
def test_what_would_be_misread_is_refused(value: object, why: str) -> None:
    with pytest.raises(bruit.InvalidMessageError, match=why):
        bruit.Client().publish("orders", [value])
