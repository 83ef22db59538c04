"""The API's messages and the database's tables."""

from pydantic import BaseModel, Field
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

NAME = r"^[\w-]{1,64}$"


class Order(BaseModel):
    reference: str = Field(pattern=NAME)
    cents: int = Field(gt=0, lt=1 << 31)
    card: str = Field("pm_card_visa", pattern=NAME)
    seat: str | None = Field(None, pattern=NAME)
    intent: str | None = Field(None, pattern=NAME)
    """Takes the place of the card once the customer has passed 3-D Secure."""


class Receipt(BaseModel, from_attributes=True):
    reference: str
    cents: int
    id: int
    charge: str


class Base(DeclarativeBase):
    pass


class Reservation(Base):
    """An order that one request has paid or is paying."""

    __tablename__ = "reservations"
    reference: Mapped[str] = mapped_column(primary_key=True)


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    reference: Mapped[str] = mapped_column(index=True)
    cents: Mapped[int]
    charge: Mapped[str]
    seat: Mapped[str | None] = mapped_column(unique=True)
